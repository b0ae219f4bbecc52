// Lists, creates and revokes tokens.

import { h } from "../lib/dom.js";
import { dateTime, parseDuration } from "../lib/format.js";
import { successive } from "../lib/tasks.js";
import { button, checkbox, copyable, field, input } from "../ui/controls.js";
import { ask, inform, shownOnce } from "../ui/dialog.js";
import { load, notice, toast } from "../ui/feedback.js";
import { card, muted, pagedTable, remark } from "../ui/layout.js";
import { code } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { Policy, TokenInfo } from "../types.js" */

const PERMISSIONS = ["read", "write", "enumerate", "delete"];

/** @param {Bucket} bucket @param {Policy} policy @param {AbortSignal} signal */
export function tokensCard(bucket, policy, signal) {
  if (policy.signing_keys === 0) return card("Tokens", null, remark("Tokens need a signing key."));
  const content = h("div");
  const nextSignal = successive(signal);
  /** @returns {HTMLElement} */
  const reload = () =>
    load(content, nextSignal(), async () => {
      const tokens = /** @type {TokenInfo[]} */ (await bucket.get(`/${bucket.name}/tokens/`, signal));
      if (tokens.length === 0) return remark("No tokens. Create one to give a browser or a device access to a prefix.");
      return pagedTable(
        {
          ID: ({ id }) => code(id),
          Prefix: ({ prefix }) => (prefix ? code(prefix) : muted("All keys")),
          Permissions: ({ permissions }) => h("bdi", {}, permissions.join(", ")),
          Expires: (token) => dateTime(token.expires_at),
          Actions: ({ id }) =>
            button("Revoke", () => revoke(bucket, id).then(reload), { kind: "danger", name: `Revoke ${id}` }),
        },
        tokens,
      );
    });
  reload();
  return card(
    "Tokens",
    button("New token", () => create(bucket).then(reload), { symbol: "plus" }),
    content,
  );
}

/** @param {Bucket} bucket */
async function create(bucket) {
  const [prefix, scripts, ttl] = [
    input({ class: "mono" }),
    input({ class: "mono" }),
    input({ value: "1d", required: true }),
  ];
  const boxes = PERMISSIONS.map((name) => checkbox(name, name === "read"));
  const body = [
    field("Prefix", prefix, "End it with a separator, since user:1 also covers user:12. Empty for all keys."),
    h(
      "fieldset",
      {},
      h("legend", {}, "Permissions"),
      h(
        "div",
        "row",
        boxes.map(({ element }) => element),
      ),
    ),
    field("Scripts", scripts, "Names, separated by commas. Empty lets the token run any script."),
    field("Lifetime", ttl, "Such as 30m, 12h or 7d"),
  ];
  let token = "";
  async function run() {
    const permissions = [
      ...PERMISSIONS.filter((_, index) => boxes[index].box.checked),
      ...scripts.value
        .split(/[,\s]+/)
        .filter(Boolean)
        .map((name) => `execute:${name}`),
    ];
    const json = { prefix: prefix.value, permissions: permissions.join(","), ttl: parseDuration(ttl.value) };
    const response = await bucket.call({ method: "POST", path: `/${bucket.name}/tokens/`, json });
    token = /** @type {{access_token: string}} */ (response.json()).access_token;
  }
  if (!(await ask({ title: "New token", body, verb: "Create token", run }))) return;
  const warning = notice("warning", "Copy it now. It cannot be shown again.");
  await inform("Token created", warning, shownOnce(copyable("Token", token)));
}

/** @param {Bucket} bucket @param {string} id */
async function revoke(bucket, id) {
  const body = h("p", {}, "Requests with the token ", code(id), " are rejected from now on, and its watches end.");
  const run = () => bucket.call({ method: "DELETE", path: `/${bucket.name}/tokens/${encodeURIComponent(id)}` });
  if (await ask({ title: "Revoke this token?", body, verb: "Revoke", danger: true, run })) toast("Token revoked");
}
