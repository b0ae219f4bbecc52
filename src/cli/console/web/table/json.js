// Handles JSON as source text, because parsing a number can round it.

import { JSON_TOKEN, isJson } from "../lib/editable.js";

/** A longer value is shown as text, because splitting it would block the page. */
const LENGTH_MAX = 1 << 20;

/** The source of each element of a valid array, or of each name and value of an object. @param {string} json */
function parts(json) {
  const found = [];
  let [depth, start] = [0, 0];
  for (const { 0: token, index } of json.matchAll(JSON_TOKEN)) {
    const closes = token === "}" || token === "]";
    if (depth === 1 && (closes || token === "," || token === ":")) {
      found.push(json.slice(start, index).trim());
      start = index + 1;
    }
    if (closes) depth--;
    else if ((token === "{" || token === "[") && ++depth === 1) start = index + 1;
  }
  return found;
}

/** The source of each member by its name, or null unless the text is a JSON object. @param {string} text */
export function members(text) {
  if (text.length > LENGTH_MAX || !/^\s*\{/.test(text) || !isJson(text)) return null;
  const all = parts(text);
  /** @type {Map<string, string>} */
  const found = new Map();
  for (let at = 0; at < all.length; at += 2) found.set(JSON.parse(all[at]), all[at + 1]);
  return found;
}

/** The source of each element, or none unless the text is a JSON array. @param {string} text */
export const elements = (text) => (text.startsWith("[") && isJson(text) ? parts(text) : []);

/**
 * Converts what the user typed: a JSON scalar stays as it is, and any other text becomes a string.
 * @param {string} typed
 * @param {boolean} isSearch True for a `words` field, which takes only strings.
 */
export function toScalar(typed, isSearch) {
  const scalar = isSearch ? /^".*"$/ : /^(".*"|-?\d\S*|true|false|null)$/;
  return scalar.test(typed) && isJson(typed) ? typed : JSON.stringify(typed);
}

/** The reverse of `toScalar`, without needless quotes. @param {string} json */
export function toTyped(json) {
  const bare = /^"([^\\]+)"$/.exec(json)?.[1];
  return bare && toScalar(bare, false) === json ? bare : json;
}
