// The method, headers and body of a request, for dry runs and for the app's request form.

import { h } from "../lib/dom.js";
import { VERBATIM, field, select } from "../ui/controls.js";

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/** @param {string} initialMethod */
export function requestFields(initialMethod) {
  const method = select(Object.fromEntries(METHODS.map((name) => [name, name])), initialMethod);
  const headers = h("textarea", { ...VERBATIM, rows: 2, placeholder: "Name: value" });
  const body = h("textarea", { ...VERBATIM, rows: 3 });
  const content = [field("Headers", headers), field("Body", body, "JSON, unless a Content-Type header says otherwise")];
  return {
    method: field("Method", method),
    content,
    read() {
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
