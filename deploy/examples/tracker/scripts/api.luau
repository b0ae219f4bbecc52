-- An issue tracker for many teams. Every route with `:team` names who may use it.
local auth = require("./auth")
local files = require("./files")
local issues = require("./issues")
local teams = require("./teams")
local webhooks = require("./webhooks")

local members, owner = teams.for_members, teams.for_owner

kvdb.serve({
	["GET /auth/start"] = auth.start,
	["GET /auth/callback"] = auth.finish,
	["POST /auth/callback"] = auth.finish,
	["DELETE /api/session"] = auth.sign_out,

	["GET /api/me"] = teams.mine,
	["POST /api/teams"] = teams.create,
	["POST /api/join"] = teams.join,
	["POST /api/teams/:team/invitations"] = owner(teams.invite),
	["GET /api/teams/:team/members"] = members(teams.members),
	["DELETE /api/teams/:team/members/:user"] = owner(teams.remove),

	["GET /api/teams/:team/webhook"] = owner(webhooks.show),
	["PUT /api/teams/:team/webhook"] = owner(webhooks.set),
	["DELETE /api/teams/:team/webhook"] = owner(webhooks.remove),

	["GET /api/teams/:team/issues"] = members(issues.list),
	["POST /api/teams/:team/issues"] = members(issues.create),
	["GET /api/teams/:team/issues/:number"] = members(issues.show),
	["PUT /api/teams/:team/issues/:number/triage"] = members(issues.triage),
	["POST /api/teams/:team/issues/:number/comments"] = members(issues.comment),

	["POST /api/teams/:team/issues/:number/files"] = members(files.start),
	["PUT /api/teams/:team/issues/:number/files/:file"] = members(files.attach),
	["GET /api/teams/:team/issues/:number/files/:file"] = members(files.download),
})
