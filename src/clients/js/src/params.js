// The parameters of a script call. Options do not pass through here, because a null `prefix` or `ttl` is a mistake.
import { exact, toBytes, toText } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { isPlain } from "./options.js";

/** @typedef {import("./encoding.js").Query} Query */
/**
 * Arrays and plain objects are sent as JSON, and null is omitted. A narrower type would reject every `interface`.
 * @typedef {Record<string, import("./encoding.js").Json>} Params
 */

/**
 * Returns the fields of a form that `kvdb.input` reads as these parameters.
 * @param {Params} params
 * @returns {Query}
 */
export function toFields(params) {
  const fields = Object.entries(params).map(([name, value]) => {
    if (value === null) return [name, undefined];
    try {
      return [name, typeof value !== "object" || value instanceof Uint8Array ? value : toJson(value)];
    } catch (error) {
      throw new KvdbError("invalid", `the parameter \`${name}\` cannot be sent as JSON: ${Object(error).message}`);
    }
  });
  return Object.fromEntries(fields);
}

/**
 * `JSON.stringify` would reject a bigint, and silently turn NaN into null and a Set into `{}`.
 * @param {unknown} value
 * @returns {string}
 */
function toJson(value) {
  if (value === undefined || value === null) return "null";
  if (typeof value === "string") return JSON.stringify(toText(toBytes(value)));
  if (typeof value === "boolean" || typeof value === "bigint") return String(value);
  if (typeof value === "number" && Number.isFinite(value)) return String(exact(value));
  if (Array.isArray(value)) return `[${Array.from(value, toJson)}]`;
  if (!isPlain(value)) throw new Error("use arrays, plain objects, strings, finite numbers, booleans and null");
  const members = Object.entries(value).filter(([, item]) => item !== undefined);
  return `{${members.map((member) => member.map(toJson).join(":"))}}`;
}

/**
 * Returns the query that lets any node run a read-only script. It is empty without read options.
 * @param {Params} params
 * @param {{consistency?: string, minRevision?: number}} options
 * @returns {Query}
 */
export function readQuery(params, { consistency, minRevision }) {
  if (consistency === undefined && minRevision === undefined) return {};
  // A node would take any other consistency for a parameter of the script.
  if (![undefined, "linearizable", "stale"].includes(consistency)) {
    throw new KvdbError("invalid", '`consistency` is "linearizable" or "stale"');
  }
  const query = { consistency: consistency ?? "linearizable", min_revision: minRevision };
  const name = Object.keys(query).find((one) => Object.hasOwn(params, one));
  if (name) throw new KvdbError("invalid", `with read options, the parameter \`${name}\` is reserved: rename it`);
  return query;
}
