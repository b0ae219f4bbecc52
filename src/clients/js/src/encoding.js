import { Failure, KvdbError } from "./errors.js";

/** @typedef {string | Uint8Array} Key Keys are returned as strings, unless they are not UTF-8. */
/** @typedef {string | Uint8Array | number | bigint} Value Numbers are stored as text. */
/** @typedef {Record<string, Value | boolean | undefined>} Query */
/** @typedef {ReturnType<typeof JSON.parse>} Json */

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
/** A node keeps no more of a job's error. */
const ERROR_BYTES_MAX = 1000;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** @param {Value} value */
export function toBytes(value) {
  // A copy, so that every retry sends the same bytes.
  if (value instanceof Uint8Array) return new Uint8Array(value);
  if (!["string", "number", "bigint"].includes(typeof value)) {
    throw new KvdbError("invalid", "expected a string, Uint8Array, number or bigint: use JSON.stringify for objects");
  }
  if (!String(value).isWellFormed()) {
    throw new KvdbError("invalid", "a string has a lone surrogate, which UTF-8 cannot encode: pass a Uint8Array");
  }
  return encoder.encode(String(value));
}

/**
 * Turns a large integer into a bigint, because `String(2 ** 60)` rounds its last digits. From 1e21, both sides use
 * floating point.
 * @param {Value} value
 */
export function exact(value) {
  return typeof value === "number" && Number.isInteger(value) && Math.abs(value) < 1e21 ? BigInt(value) : value;
}

/**
 * Returns a key as a string. Bytes that are not UTF-8 become U+FFFD.
 * @param {Key} key
 */
export function keyText(key) {
  return typeof key === "string" ? key : toText(key);
}

/**
 * Describes anything that can be thrown, in valid UTF-8 that fits into a URL.
 * @param {unknown} error
 */
export function errorText(error) {
  const bytes = new Uint8Array(ERROR_BYTES_MAX);
  try {
    const subject = error instanceof Error ? String(error) : (Object(error).message ?? error);
    const isData = [undefined, Object.prototype.toString, Array.prototype.toString].includes(subject?.toString);
    const json = isData && JSON.stringify(subject, (_, value) => (typeof value === "bigint" ? String(value) : value));
    const text = json || String(subject);
    return toText(bytes.subarray(0, encoder.encodeInto(text, bytes).written));
  } catch {
    return "an error without text";
  }
}

/** @param {Uint8Array} bytes */
export function toText(bytes) {
  return decoder.decode(bytes);
}

/**
 * Returns a string with one character per byte.
 * @param {Uint8Array} bytes
 */
export function toLatin1(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return text;
}

/** @param {Value} value */
export function percentEncode(value) {
  return toLatin1(toBytes(value)).replace(/[^\w.~-]/g, (c) => `%${c.charCodeAt(0).toString(16).padStart(2, "0")}`);
}

/**
 * Returns a string, or bytes if they are not UTF-8.
 * @param {string} text
 * @returns {Key}
 */
export function percentDecode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    const latin1 = text.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16)));
    return Uint8Array.from(latin1, (c) => c.charCodeAt(0));
  }
}

/** @param {Query} query */
export function encodeQuery(query) {
  return Object.entries(query)
    .flatMap(([name, value]) => (value === undefined ? [] : [[name, typeof value === "boolean" ? `${value}` : value]]))
    .map((pair) => pair.map(percentEncode).join("="))
    .join("&");
}

/**
 * Returns the headers with names in lower case. A later layer replaces an earlier one's.
 * @param {Record<string, string | undefined>[]} layers
 */
export function mergeHeaders(...layers) {
  /** @type {Map<string, string>} */
  const headers = new Map();
  for (const layer of layers) {
    for (const name of Object.keys(layer)) {
      const value = layer[name];
      if (value === undefined) continue;
      if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name) || /[^\t -~\x80-\xff]/.test(value)) {
        throw new KvdbError("invalid", "the key or a header contains a character that HTTP does not allow");
      }
      // Not `trim`, which would take the byte 0xA0 off a key in UTF-8.
      headers.set(name.toLowerCase(), String(value).replace(/^[\t ]+|[\t ]+$/g, ""));
    }
  }
  return headers;
}

/**
 * Returns the field `NAME`, or `NAME_base64` for bytes.
 * @param {string} name
 * @param {Value} value
 */
export function encodeField(name, value) {
  const bytes = toBytes(value);
  return value instanceof Uint8Array ? { [`${name}_base64`]: bytes.toBase64() } : { [name]: String(value) };
}

/**
 * @param {Json} fields
 * @param {string} name
 * @returns {Key | undefined}
 */
export function decodeField(fields, name) {
  const base64 = fields[`${name}_base64`];
  return base64 === undefined ? (fields[name] ?? undefined) : Uint8Array.fromBase64(base64);
}

/**
 * Returns a bigint for an integer that a number would round.
 * @param {string} text
 */
export function parseNumber(text) {
  const number = Number.parseFloat(text);
  if (Number.isNaN(number)) throw new Failure("unexpected_response", "the response is no number: check any proxy");
  return /^-?\d+$/.test(text) && !Number.isSafeInteger(number) ? BigInt(text) : number;
}

/**
 * Like `JSON.parse`, but integers beyond 2^53 become bigints.
 * @param {string} text
 * @returns {Json}
 */
export function parseJson(text) {
  // A reviver is slow.
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, { source = "" } = {}) => (typeof value === "number" ? parseNumber(source) : value));
}

/**
 * Parses the server's JSON with every number as a string: a stored `1.50` is sent unquoted, and must keep its spelling.
 * @param {string} text
 * @returns {Json}
 */
export function parseWire(text) {
  try {
    // First as it is, because the pattern takes quadratic time on a string that was cut off.
    const plain = JSON.parse(text);
    if (!hasNumber(plain)) return plain;
    return JSON.parse(text.replace(STRING_OR_NUMBER, (token) => (token[0] === '"' ? token : `"${token}"`)));
  } catch {
    throw new Failure("unexpected_response", "the response is not complete JSON: check any proxy");
  }
}

/**
 * @param {unknown} value
 * @returns {boolean}
 */
function hasNumber(value) {
  if (typeof value !== "object" || value === null) return typeof value === "number";
  return (Array.isArray(value) ? value : Object.values(value)).some(hasNumber);
}

/** Not `randomUUID`, which pages served without TLS lack. */
export function randomId() {
  return crypto.getRandomValues(new Uint8Array(16)).toHex();
}
