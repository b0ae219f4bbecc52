// Draws a page of records, with a column for each top-level member.

import { toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count, size } from "../lib/format.js";
import { bucketLink } from "../router.js";
import { muted, remark } from "../ui/layout.js";
import { showBytes, showText } from "../ui/text.js";
import { members } from "./json.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Item } from "./store.js" */

const COLUMNS_MAX = 40;
const CELL_LENGTH_MAX = 200;

/** @param {string} text */
const shorten = (text) => (text.length > CELL_LENGTH_MAX ? `${text.slice(0, CELL_LENGTH_MAX)}…` : text);

/** A string keeps its quotes, so that it cannot pass for a number. @param {string} json */
function showMember(json) {
  if (json[0] === '"') return h("span", "token-string", showText(shorten(JSON.stringify(JSON.parse(json)))));
  return h("span", /^[[{]/.test(json) ? "" : "token-literal", showText(shorten(json.replace(/[\t\n\r]\s*/g, " "))));
}

/** @param {string} label @param {Child} content @param {number} [colspan] */
const cell = (label, content, colspan) => h("td", { "data-label": label, colspan }, h("div", "mono", content));

/** Not built with `table`, whose headings must be distinct and trusted. @param {string} bucket @param {Item[]} items */
export function recordTable(bucket, items) {
  const records = items.map(({ key, value }) => {
    const text = toText(value);
    return { key, text, bytes: value.length, fields: text === null ? null : members(text) };
  });
  const all = [...new Set(records.flatMap(({ fields }) => [...(fields?.keys() ?? [])]))];
  const names = all.slice(0, COLUMNS_MAX);
  const rows = records.map(({ key, text, bytes, fields }) => {
    const link = cell("Key", h("a", { href: bucketLink(bucket, "data", key) }, showBytes(key)));
    if (!fields?.size) {
      const whole = text === null ? muted(`${size(bytes)} of binary data`) : showText(shorten(text));
      // It must not pass for a member of the first column.
      const label = text !== null && names.length > 0 && muted("Whole value: ");
      return h("tr", {}, link, cell("Value", [label, whole], names.length || 1));
    }
    const cells = names.map((name) => cell(shorten(name), fields.has(name) && showMember(fields.get(name) ?? "")));
    return h("tr", {}, link, cells);
  });
  const headings = ["Key", ...(names.length > 0 ? names : ["Value"])].map((name) =>
    h("th", { scope: "col" }, h("div", {}, showText(shorten(name) || '""'))),
  );
  const hidden = all.length - names.length;
  return [
    h("div", "records", h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, rows))),
    hidden > 0 && remark(`${count(hidden, "more column")} not shown. Open a key to see its whole value.`),
  ];
}
