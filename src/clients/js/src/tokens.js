import { decodeField, encodeQuery, parseWire, percentEncode } from "./encoding.js";
import { KvdbError } from "./errors.js";

/**
 * @typedef {object} TokenInfo
 * @property {string} id
 * @property {string} [name] Signed tokens have none.
 * @property {import("./encoding.js").Key} prefix
 * @property {string[]} permissions
 * @property {number} expiresAt In Unix milliseconds.
 * @property {number} [lastUsed] In Unix milliseconds. It may be too early or missing while a node is down.
 */

/**
 * @param {string} name
 * @param {readonly string[]} permissions
 * @param {{prefix?: import("./encoding.js").Key, ttl?: number}} options
 */
export function tokenForm(name, permissions, options) {
  const { prefix, ttl } = options;
  if (!Array.isArray(permissions)) throw new KvdbError("invalid", '`permissions` is an array, such as ["read"]');
  if ("prefix" in options && (prefix ?? null) === null) {
    throw new KvdbError("invalid", `\`prefix\` is ${prefix}: omit it to cover all keys`);
  }
  return encodeQuery({ name, permissions: permissions.join(","), prefix, ttl });
}

/**
 * Keeps the secret, which follows the dot, out of the URL.
 * @param {string} token
 */
export function tokenPath(token) {
  const id = typeof token === "string" && token.split(".")[0];
  if (!id) throw new KvdbError("invalid", "expected a token or its ID");
  return `/tokens/${percentEncode(id)}`;
}

/**
 * @param {import("./values.js").KvdbResponse} response
 * @returns {TokenInfo[]}
 */
export function decodeTokens(response) {
  return parseWire(response.text()).map((/** @type {import("./encoding.js").Json} */ fields) => ({
    id: fields.id,
    name: fields.name,
    prefix: decodeField(fields, "prefix") ?? "",
    permissions: fields.permissions,
    expiresAt: Number(fields.expires_at),
    lastUsed: Number(fields.last_used) || undefined,
  }));
}
