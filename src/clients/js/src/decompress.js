// Undoes a response's `Content-Encoding` in Node, as `fetch` does. Its `DecompressionStream` lacks Zstandard.

/** @typedef {import("./encoding.js").Json} Module */

/** The function of `node:zlib` for each coding. */
const DECODERS = new Map([
  ["gzip", "createGunzip"],
  ["x-gzip", "createGunzip"],
  ["deflate", "createInflate"],
  ["br", "createBrotliDecompress"],
  ["zstd", "createZstdDecompress"],
]);
/** Each decoder holds a window in memory. */
const CODINGS_MAX = 5;

/**
 * Unlike an import, this is invisible to bundlers.
 * @param {string} name
 * @returns {Module}
 */
function builtin(name) {
  return Reflect.get(globalThis, "process").getBuiltinModule(name);
}

/**
 * Returns the decoded chunks, or undefined if a coding is unknown: the caller then gets the body as it is.
 * @param {() => Promise<Uint8Array | undefined>} read
 * @param {string} header
 */
export function decompress(read, header) {
  const zlib = builtin("node:zlib");
  const decoders = header.split(",").map((coding) => zlib[DECODERS.get(coding.trim().toLowerCase()) ?? ""]);
  if (decoders.length > CODINGS_MAX) throw new Error("the response has too many codings");
  if (decoders.includes(undefined)) return undefined;
  return decoders.reduceRight(decode, chunksOf(read));
}

/** @param {() => Promise<Uint8Array | undefined>} read */
async function* chunksOf(read) {
  for (let chunk; (chunk = await read()); ) yield chunk;
}

/**
 * @param {AsyncGenerator<Uint8Array, void>} chunks
 * @param {() => Module} create
 * @returns {AsyncGenerator<Uint8Array, void>}
 */
async function* decode(chunks, create) {
  const { value: first } = await chunks.next();
  // The response to a HEAD, or a 304, names a coding but has no body.
  if (!first) return;
  const zlib = builtin("node:zlib");
  // Some servers send `deflate` without zlib's header, which names the method 8.
  const decoder = create === zlib.createInflate && (first[0] & 15) !== 8 ? zlib.createInflateRaw() : create();
  decoder.write(first);
  // An error destroys the decoder, whose iterator then throws it.
  yield* builtin("node:stream").pipeline(chunks, decoder, () => {});
}
