local request = require("./lib/request")
local store = require("./lib/store")
local users = require("./users")

type Article = { [string]: any }
type Path = { slug: string }

local PAGE_MAX = 100
local TAGS_MAX = 20

local articles = {}

-- A slug ends with the ID, so links survive a new title.
function articles.find(slug: string): Article
	local id = request.number(string.match(slug, "%d+$"))
	return id and kvdb.json.get(kvdb.key("article", id)) or request.fail(404, "no such article")
end

local function own(p: Path): Article
	local caller, article = users.authenticate(), articles.find(p.slug)
	return if article.author == caller.id then article else request.fail(403, "this is not your article")
end

local function render(article: Article, caller: users.User?): Article
	local shown = table.clone(article)
	shown.id, shown.tagList = nil, kvdb.json.array(article.tagList)
	shown.slug = string.gsub(string.lower(article.title), "%W+", "-") .. "-" .. article.id
	shown.author = users.profile(article.author, caller)
	shown.favorited = caller ~= nil and store.has("favorites", caller.id, article.id)
	return shown
end

local function save(article: Article): { article: Article }
	kvdb.json.set(kvdb.key("article", article.id), article)
	return { article = render(article, users.caller()) }
end

local function page(ids: { number }): { articles: { Article }, articlesCount: number }
	local offset, limit = request.number(kvdb.var.offset) or 0, request.number(kvdb.var.limit) or 20
	local shown, caller = kvdb.json.array({}), users.caller()
	for index = offset + 1, math.min(#ids, offset + math.min(limit, PAGE_MAX)) do
		table.insert(shown, render(kvdb.json.get(kvdb.key("article", ids[index])), caller))
	end
	return { articles = shown, articlesCount = #ids }
end

function articles.list()
	local function id_of(username: string?): number?
		local user = username and users.find("username", username)
		return username and (if user then user.id else 0)
	end
	local tag = kvdb.var.tag and string.sub(kvdb.var.tag, 1, 65)
	local filters = { tagged = tag, written = id_of(kvdb.var.author), favorites = id_of(kvdb.var.favorited) }
	local first, owner = next(filters)
	local ids = {}
	for _, id in store.members(first or "articles", owner or "all") do
		local matches = true
		for set, other in filters do
			matches = matches and (set == first or store.has(set, other, id))
		end
		if matches then
			table.insert(ids, id)
		end
	end
	return page(ids)
end

function articles.feed()
	local ids = {}
	for _, author in store.members("follows", users.authenticate().id) do
		local written = store.members("written", author)
		table.move(written, 1, #written, #ids + 1, ids)
	end
	table.sort(ids, function(a: number, b: number)
		return a > b
	end)
	return page(ids)
end

local function set_tags(article: Article, sent: any)
	if type(sent) ~= "table" or #sent > TAGS_MAX then
		request.fail(422, `tagList must be a list of up to {TAGS_MAX} tags`)
	end
	for _, tag in article.tagList or {} do
		store.remove("tagged", tag, article.id)
		if #kvdb.list(kvdb.key("tagged", tag, ""), { limit = 1 }) == 0 then
			kvdb.delete(kvdb.key("tag", tag))
		end
	end
	article.tagList = {}
	for index = 1, #sent do
		local tag = request.required(sent, index, 64)
		if not table.find(article.tagList, tag) then
			table.insert(article.tagList, tag)
			store.add("tagged", tag, article.id)
			kvdb.set(kvdb.key("tag", tag), tag)
		end
	end
	table.sort(article.tagList)
end

function articles.create()
	local author, sent, now = users.authenticate(), request.object("article"), store.timestamp()
	local article = {
		id = store.next_id("article"),
		author = author.id,
		title = request.required(sent, "title", 200),
		description = request.required(sent, "description", 1000),
		body = request.required(sent, "body", 65536),
		favoritesCount = 0,
		createdAt = now,
		updatedAt = now,
	}
	set_tags(article, sent.tagList or {})
	store.add("articles", "all", article.id)
	store.add("written", author.id, article.id)
	kvdb.respond(201, save(article))
end

function articles.show(p: Path): { article: Article }
	return { article = render(articles.find(p.slug), users.caller()) }
end

function articles.update(p: Path): { article: Article }
	local article, sent = own(p), request.object("article")
	for field, bytes_max in { title = 200, description = 1000, body = 65536 } do
		article[field] = request.optional(sent, field, bytes_max) or article[field]
	end
	if sent.tagList then
		set_tags(article, sent.tagList)
	end
	article.updatedAt = store.timestamp()
	return save(article)
end

function articles.delete(p: Path)
	local article = own(p)
	set_tags(article, {})
	for _, fan in store.members("fans", article.id) do
		store.remove("favorites", fan, article.id)
		store.remove("fans", article.id, fan)
	end
	for _, comment in store.members("comment", article.id) do
		store.remove("comment", article.id, comment)
	end
	store.remove("articles", "all", article.id)
	store.remove("written", article.author, article.id)
	kvdb.delete(kvdb.key("article", article.id))
	kvdb.respond(204)
end

local function set_favorite(p: Path, wanted: boolean): { article: Article }
	local fan, article = users.authenticate().id, articles.find(p.slug)
	if store.has("favorites", fan, article.id) ~= wanted then
		local change = if wanted then store.add else store.remove
		change("favorites", fan, article.id)
		change("fans", article.id, fan)
		article.favoritesCount += if wanted then 1 else -1
	end
	return save(article)
end

function articles.favorite(p: Path): { article: Article }
	return set_favorite(p, true)
end

function articles.unfavorite(p: Path): { article: Article }
	return set_favorite(p, false)
end

function articles.tags(): { tags: { string } }
	local tags = kvdb.json.array({})
	for _, pair in kvdb.list(kvdb.key("tag", ""), { values = true }) do
		table.insert(tags, pair[2])
	end
	return { tags = tags }
end

return articles
