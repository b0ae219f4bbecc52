import { encodeField, exact, parseNumber } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { decodeEntry } from "./values.js";

/** @typedef {import("./encoding.js").Json} Json */
/** @typedef {import("./encoding.js").Key} Key */
/** @typedef {import("./encoding.js").Value} Value */

/**
 * @typedef {{get: Key}
 *   | {set: Key, value: Value, ttl?: number, expiresAt?: number, type?: string}
 *   | {incr: Key, by?: number | bigint, ttl?: number, initialTtl?: number}
 *   | {expire: Key, ttl: number}
 *   | {expire: Key, expiresAt: number}
 *   | {delete: Key}
 *   | {check: Key, version: number | null}} Operation
 */

/**
 * The entry of `get`, the version of `set`, the sum of `incr`, whether `delete` or `expire` found the key,
 * or true for `check`.
 * @template {Operation} [O=Operation]
 * @typedef {O extends {get: Key} ? import("./values.js").VersionedEntry | null
 *   : O extends {set: Key} ? number
 *   : O extends {incr: Key} ? number | bigint
 *   : boolean} Result
 */

const BYTES = ["get", "set", "incr", "expire", "delete", "check", "body"];
/** @type {Record<string, string>} */
const RENAMED = { expiresAt: "expires_at", initialTtl: "initial_ttl" };

/**
 * Renames and encodes fields.
 * @param {object} operation
 * @returns {Json}
 */
export function encodeOperation(operation) {
  const fields = Object.entries(operation).map(([name, value]) => {
    if (value === undefined) return {};
    if (BYTES.includes(name)) return encodeField(name, value);
    if (name === "value") return encodeField(name, exact(value));
    if (name === "by") return { by: String(exact(value)) };
    // JSON would turn it into null, which means "absent" or "default".
    if (typeof value === "number" && !Number.isFinite(value)) throw new KvdbError("invalid", `\`${name}\` is ${value}`);
    return { [RENAMED[name] ?? name]: value };
  });
  return Object.assign({}, ...fields);
}

/**
 * @param {Operation} operation
 * @param {Json} result
 * @returns {Result}
 */
export function decodeResult(operation, result) {
  if ("get" in operation) return decodeEntry(operation.get, result);
  if ("set" in operation) return Number(result.version);
  if ("incr" in operation) return parseNumber(result.value);
  return result.deleted ?? result.ok;
}

/**
 * @param {readonly Operation[]} operations
 * @param {Json} response
 */
export function decodeTransaction(operations, { revision, results }) {
  return { revision: Number(revision), results: operations.map((one, n) => decodeResult(one, results[n])) };
}

/** @param {readonly Operation[]} operations */
export function onlyReads(operations) {
  return operations.every((operation) => "get" in operation || "check" in operation);
}
