// An OpenID provider with one client. Its login page accepts any user name and password.
//
// usage: node provider.mjs NODE_MODULES PORT CLIENT_AS_JSON
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

const [modules, port, client] = process.argv.slice(2);
const { default: Provider } = await import(pathToFileURL(createRequire(`${modules}/`).resolve("oidc-provider")));

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [JSON.parse(client)],
  pkce: { required: () => true },
  claims: { openid: ["sub"], profile: ["name"] },
  // Puts the name into the ID token, and not only into the response of the UserInfo endpoint.
  conformIdTokenClaims: false,
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, name: `User ${sub}` }) }),
});
provider.listen(Number(port), "127.0.0.1");
