// The forms that select records: by a prefix, or by the fields of an index.

import { fromText, toText } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { checkbox, field, input, submit } from "../ui/controls.js";
import { showText } from "../ui/text.js";
import { elements, toScalar, toTyped } from "./json.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Query } from "./store.js" */
/** @typedef {{controls: Child[], read: () => Query}} Filter */

/** @param {Query} query @returns {Filter} */
export function prefixFilter({ prefix = "" }) {
  const control = input({ value: toText(prefix) ?? prefix, placeholder: "All keys" });
  // An input cannot hold every prefix, so the bytes stay until it is edited.
  const initial = control.value;
  const read = () => ({ prefix: control.value === initial ? prefix : fromText(control.value) });
  return { controls: [field("Prefix", control), submit("Show")], read };
}

/**
 * An input for a JSON scalar, with a hint that names its type.
 * @param {string} label
 * @param {string} json
 * @param {boolean} [isSearch]
 */
function scalarField(label, json, isSearch = false) {
  const control = input({ value: toTyped(json), placeholder: "Any" });
  const hint = h("span");
  const element = field(label, control, hint);
  const read = () => control.value && toScalar(control.value, isSearch);
  function describe() {
    const value = read();
    const type = value[0] === '"' ? "The string " : /^[-\d]/.test(value) ? "The number " : "The value ";
    const other = value === "null" ? ", or missing" : type === "The number " && `, not "${value}"`;
    fill(hint, value && [type, showText(value), other]);
  }
  control.addEventListener("input", describe);
  describe();
  return { element, control, read };
}

/** @param {Query} query @param {string[]} names The fields of the index. @returns {Filter} */
export function indexFilter(query, names) {
  const [match, start, end] = [query.match, query.start, query.end].map((bytes) => toText(bytes ?? "") ?? "");
  const given = elements(match);
  const fields = names.map((name, at) => scalarField(name, given[at] ?? "", name.startsWith("words(")));
  const bounds = [scalarField("From", start), scalarField("Below", end)];
  const reverse = checkbox("Descending", Boolean(query.reverse));
  /** The number of leading fields with a value. The range is on the next one. */
  const fixed = () => [...fields.map(({ read }) => read()), ""].indexOf("");

  function arrange() {
    const next = fixed();
    fields.forEach(({ element }, at) => (element.hidden = at > next));
    for (const [at, { element }] of bounds.entries()) {
      element.hidden = next === names.length;
      element.querySelector("label")?.replaceChildren(showText(names[next] ?? ""), at ? " below" : " from");
    }
  }
  for (const { control } of fields) control.addEventListener("input", arrange);
  arrange();

  function read() {
    const values = fields.slice(0, fixed()).map((one) => one.read());
    const [start, end] = bounds.map((bound) => (bound.element.hidden ? "" : fromText(bound.read())));
    const match = values.length > 0 ? fromText(`[${values.join()}]`) : "";
    return { index: query.index, match, start, end, reverse: reverse.box.checked ? "true" : "" };
  }
  return { controls: [...[...fields, ...bounds].map(({ element }) => element), reverse.element, submit("Show")], read };
}
