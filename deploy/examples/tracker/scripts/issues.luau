-- Issues and their comments.
local input = require("./input")
local teams = require("./teams")
local webhooks = require("./webhooks")

local PAGE = 20
local TITLE_MAX = 200
local TEXT_MAX = 4000
local LABELS = { "bug", "feature", "question" }

export type Status = "open" | "closed"
export type File = { id: string, name: string, size: number }
export type Issue = {
	team: string,
	number: number,
	title: string,
	body: string,
	author: string,
	status: Status,
	assignee: string?,
	labels: { string },
	comments: number,
	files: { File },
}
export type Params = { number: string }
type Comment = { team: string, issue: number, number: number, author: string, text: string }

local issues = {}

function issues.get(member: teams.Member, p: Params): Issue
	return input.lookup("issue", member.team, p.number) or kvdb.respond(404, { error = "There is no such issue." })
end

-- The indexes and the webhook's job commit together with the record.
function issues.save(issue: Issue, event: string): Issue
	kvdb.json.set(kvdb.key("issue", issue.team, tostring(issue.number)), issue)
	webhooks.notify(issue.team, event, issue)
	return issue
end

local function requested_status(): Status
	return if kvdb.var.status == "closed" then "closed" else "open"
end

-- Returns the index for the request's filter, and the values of its leading fields.
local function filter(team: string): (string, { string })
	if kvdb.var.q then
		return "issues_by_word", { team, input.text("q", 100) }
	elseif kvdb.var.label then
		return "issues_by_label", { team, requested_status(), input.text("label", 100) }
	elseif kvdb.var.assignee then
		return "issues_by_assignee", { team, requested_status(), input.text("assignee", 255) }
	end
	return "issues_by_status", { team, requested_status() }
end

function issues.list(member: teams.Member): { issues: KvdbPage, cursor: string?, open: number }
	-- The route has also read the session and the membership, so the stream ends with either.
	kvdb.live()
	local index, values = filter(member.team)
	local page = kvdb.index(index):list(values, { reverse = true, limit = PAGE, cursor = kvdb.var.cursor })
	return { issues = page, cursor = page.cursor, open = kvdb.index("issues_by_status"):count({ member.team, "open" }) }
end

function issues.create(member: teams.Member): Issue
	local _, number = kvdb.incr(kvdb.key("last-issue", member.team))
	return issues.save({
		team = member.team,
		number = number,
		title = input.text("title", TITLE_MAX),
		body = input.text("body", TEXT_MAX),
		author = member.name,
		status = "open",
		labels = kvdb.json.array({}),
		comments = 0,
		files = kvdb.json.array({}),
	}, "issue.opened")
end

-- Replaces the status, the assignee and the labels.
function issues.triage(member: teams.Member, p: Params): Issue
	local issue = issues.get(member, p)
	issue.status = requested_status()
	issue.assignee = if kvdb.var.assignee ~= "" then kvdb.var.assignee else nil
	if issue.assignee and not teams.find_member(issue.team, issue.assignee) then
		kvdb.respond(422, { error = "The assignee is not in the team." })
	end
	issue.labels = kvdb.json.array({})
	for _, label in LABELS do
		if table.find(kvdb.values("label"), label) then
			table.insert(issue.labels, label)
		end
	end
	return issues.save(issue, "issue.triaged")
end

-- An issue with its newest comments.
function issues.show(member: teams.Member, p: Params): { issue: Issue, comments: KvdbPage, cursor: string? }
	kvdb.live()
	local issue, options = issues.get(member, p), { reverse = true, limit = PAGE, cursor = kvdb.var.cursor }
	local page = kvdb.index("comments_by_issue"):list({ issue.team, issue.number }, options)
	return { issue = issue, comments = page, cursor = page.cursor }
end

function issues.comment(member: teams.Member, p: Params): Issue
	local issue = issues.get(member, p)
	issue.comments += 1
	local comment: Comment = {
		team = issue.team,
		issue = issue.number,
		number = issue.comments,
		author = member.name,
		text = input.text("text", TEXT_MAX),
	}
	kvdb.json.set(kvdb.key("comment", issue.team, issue.number, comment.number), comment)
	return issues.save(issue, "issue.commented")
end

return issues
