// Keys and values are bytes. The console holds them as strings with one character per byte, which compare in byte
// order and have the usual string methods.

/** @typedef {string} Bytes */

const CHUNK = 8192;
// `ignoreBOM` keeps a byte order mark in the text.
const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @param {Uint8Array} array @returns {Bytes} */
export function fromArray(array) {
  let bytes = "";
  for (let at = 0; at < array.length; at += CHUNK) bytes += String.fromCharCode(...array.subarray(at, at + CHUNK));
  return bytes;
}

/** @param {Bytes} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

/** @param {string} text */
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/** Returns null unless the bytes are UTF-8. @param {Bytes} bytes */
export function toText(bytes) {
  try {
    return strictDecoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** Reads the API's `NAME` or `NAME_base64`. @param {string | undefined} text @param {string | undefined} base64 */
export const fromFields = (text, base64) => (base64 === undefined ? fromText(text ?? "") : atob(base64));

/** @param {Bytes} byte */
export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** @param {Bytes} bytes */
export const percentEncode = (bytes) => bytes.replace(/[^\w.~:-]/g, (byte) => `%${hex(byte).toUpperCase()}`);

/** @param {string} encoded @returns {Bytes} */
export const percentDecode = (encoded) =>
  fromText(encoded).replace(/%([\da-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

/** @param {Uint8Array} array */
const hexOf = (array) => fromArray(array).replace(/[^]/g, hex);

export const randomKey = () => hexOf(crypto.getRandomValues(new Uint8Array(16)));
