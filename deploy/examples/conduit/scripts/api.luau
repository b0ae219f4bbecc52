local articles = require("./articles")
local comments = require("./comments")
local users = require("./users")

kvdb.serve({
	["POST /api/users"] = users.register,
	["POST /api/users/login"] = users.login,
	["GET /api/user"] = users.show,
	["PUT /api/user"] = users.update,

	["GET /api/profiles/:username"] = users.show_profile,
	["POST /api/profiles/:username/follow"] = users.follow,
	["DELETE /api/profiles/:username/follow"] = users.unfollow,

	["GET /api/articles"] = articles.list,
	["GET /api/articles/feed"] = articles.feed,
	["POST /api/articles"] = articles.create,
	["GET /api/articles/:slug"] = articles.show,
	["PUT /api/articles/:slug"] = articles.update,
	["DELETE /api/articles/:slug"] = articles.delete,
	["POST /api/articles/:slug/favorite"] = articles.favorite,
	["DELETE /api/articles/:slug/favorite"] = articles.unfavorite,
	["GET /api/tags"] = articles.tags,

	["GET /api/articles/:slug/comments"] = comments.list,
	["POST /api/articles/:slug/comments"] = comments.create,
	["DELETE /api/articles/:slug/comments/:id"] = comments.delete,
})
