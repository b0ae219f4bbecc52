local provider = require("./provider")

local fixtures = {}

-- Creates a team, and returns the browser of its owner.
function fixtures.team(t: KvdbTest, team: string, user: string): KvdbTest
	local owner = provider.sign_in(t, user)
	t:eq(owner:request("POST", "/api/teams", { form = { name = team } }).status, 200)
	return owner
end

-- Invites a user, and returns that user's browser.
function fixtures.member(owner: KvdbTest, team: string, user: string): KvdbTest
	local invitation, member = owner:request("POST", `/api/teams/{team}/invitations`).json, provider.sign_in(owner, user)
	owner:eq(member:request("POST", "/api/join", { form = invitation }).status, 200)
	return member
end

-- Opens an issue, and returns its path.
function fixtures.issue(member: KvdbTest, team: string, title: string, body: string?): string
	local response = member:request("POST", `/api/teams/{team}/issues`, { form = { title = title, body = body or "-" } })
	member:eq(response.status, 200)
	return `/api/teams/{team}/issues/{response.json.number}`
end

-- The titles in a response with a page of issues.
function fixtures.titles(response: any): { string }
	local titles = {}
	for _, issue in response.json.issues do
		table.insert(titles, issue.title)
	end
	return titles
end

return fixtures
