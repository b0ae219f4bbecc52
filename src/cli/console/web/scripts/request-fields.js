// The method, target, headers and body of a request to a script or an app.

import { h } from "../lib/dom.js";
import { VERBATIM, field, select } from "../ui/controls.js";

/** @typedef {{method: string, headers: Record<string, string>, body: string}} Content */

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"];
/** At a script's URL, the other methods replace or delete it. */
const SCRIPT_METHODS = ["GET", "POST"];
/** With one of these flags, a GET describes the script. */
const DESCRIPTIONS = ["source", "versions", "metrics", "failures"];
const CREDENTIALS = ["key", "access_token"];

/** @param {string} initialMethod */
export function requestFields(initialMethod) {
  const method = select(Object.fromEntries(METHODS.map((name) => [name, name])), initialMethod);
  const headers = h("textarea", { ...VERBATIM, rows: 2, placeholder: "Name: value" });
  const body = h("textarea", { ...VERBATIM, rows: 3 });
  const content = [field("Headers", headers), field("Body", body, "JSON, unless a Content-Type header says otherwise")];
  const methodField = field("Method", method);
  return {
    method: methodField,
    content,
    folded: () =>
      h("details", {}, h("summary", {}, "Method, headers and body"), h("div", "stack", methodField, content)),
    /** @param {"script" | "app"} receiver */
    offerMethodsOf(receiver) {
      for (const option of method.options) {
        option.disabled = receiver === "script" && !SCRIPT_METHODS.includes(option.value);
      }
      if (method.selectedOptions[0].disabled) method.value = "POST";
    },
    /** @returns {Content} */
    read() {
      if (method.value === "GET" && body.value) {
        throw new Error("A GET request has no body. Remove it, or choose another method.");
      }
      const type = body.value ? [["content-type", "application/json"]] : [];
      const lines = headers.value.split("\n").filter((line) => line.trim());
      /** @type {Record<string, string>} */
      const parsed = Object.fromEntries([...type, ...lines.map(parseHeader)]);
      return { method: method.value, headers: parsed, body: body.value };
    },
  };
}

/** @param {string} line */
function parseHeader(line) {
  const match = /^\s*([\w!#$%&'*+.^|~-]+):([\t -~]*)$/.exec(line);
  if (!match) throw new Error(`“${line}” is not a header. Write one on each line, in ASCII, as Name: value.`);
  return [match[1].toLowerCase(), match[2].trim()];
}

/** Percent-encodes what a URL cannot contain. @param {string} text */
const escapeTarget = (text) => text.replace(/[^!-~]|["#<>`\\]/gu, encodeURIComponent);

/** @param {Content} content @param {string} target The path and the query. */
export function appRequest(content, target) {
  const [path, ...query] = escapeTarget(target).split("?");
  return { ...content, path: path.replace(/^\/?/, "/"), query: query.join("?") };
}

/**
 * Fails for a request that would not call the script, or not as the chosen caller.
 * @param {Content} content
 * @param {string} typedQuery
 */
export function scriptRequest(content, typedQuery) {
  const query = escapeTarget(typedQuery.replace(/^\?/, ""));
  for (const [name, value] of new URLSearchParams(query)) {
    const describes = DESCRIPTIONS.includes(name) && /^(|1|true|yes|on)$/i.test(value);
    const isCommand = name === "dry_run" || (content.method === "GET" ? describes : name === "rollback");
    if (isCommand || CREDENTIALS.includes(name)) {
      throw new Error(`KVdb reserves the parameter \`${name}\`. Rename it, or send it in the body.`);
    }
  }
  if ("authorization" in content.headers) throw new Error("Remove the header `Authorization`, and choose the caller.");
  return { ...content, query };
}
