// Reads and writes scripts.

import { relay } from "../api.js";
import { orMissing } from "../errors.js";
import { fromText, sha256 } from "../lib/bytes.js";

/** @import { Bucket } from "../api.js" */
/** @import { App, Mode, ScriptInfo } from "../types.js" */

/** @param {Bucket} bucket @param {string} name */
export const scriptPath = (bucket, name) =>
  `/${bucket.name}/scripts/${name.split("/").map(encodeURIComponent).join("/")}`;

/** @param {Bucket} bucket @param {AbortSignal} [signal] */
export const listScripts = async (bucket, signal) =>
  /** @type {ScriptInfo[]} */ (await bucket.get(`/${bucket.name}/scripts/`, signal));

/** @param {Bucket} bucket @param {string} name @param {AbortSignal} [signal] */
export const findScript = async (bucket, name, signal) =>
  (await listScripts(bucket, signal)).find((script) => script.name === name);

/** Null without an app. @param {Bucket} bucket @param {AbortSignal} [signal] */
export const readApp = async (bucket, signal) =>
  /** @type {App | null} */ (await orMissing(bucket.get(bucket.route("app"), signal)));

/**
 * The version is read first, so that an upload in between shows up as a conflict.
 * @param {Bucket} bucket
 * @param {string} name
 * @param {AbortSignal} [signal]
 */
export async function readScript(bucket, name, signal) {
  const info = await findScript(bucket, name, signal);
  return (
    info && { ...info, source: (await bucket.call({ path: `${scriptPath(bucket, name)}?source`, signal })).text() }
  );
}

/**
 * Returns the new version. An upload always sets the mode.
 * @param {Bucket} bucket
 * @param {string} name
 * @param {string} source
 * @param {Mode} mode
 */
export async function uploadScript(bucket, name, source, { readonly, run_as }) {
  const request = { method: "PUT", path: scriptPath(bucket, name), query: { readonly, run_as }, body: source };
  return Number((await bucket.call(request)).text());
}

/**
 * Only an export has the sources of earlier versions. Scripts come before the keys, so it is read no further.
 * @param {Bucket} bucket
 * @param {ScriptInfo} version
 * @param {AbortSignal} signal
 */
export async function readVersion(bucket, version, signal) {
  const headers = new Headers(bucket.key ? { authorization: `Bearer ${fromText(bucket.key)}` } : {});
  const response = await relay(`/${bucket.name}/?export`, { headers, signal });
  if (!response.ok || !response.body) throw new Error(`The version cannot be read: ${await response.text()}`);
  for await (const text of lines(response.body)) {
    const line = JSON.parse(text);
    if (line.script === version.name && (await sha256(line.source)) === version.sha256) return String(line.source);
    if (!(line.export || line.policy || line.app || line.script)) break;
  }
  throw new Error("This version is no longer stored. A script keeps its latest 32.");
}

/** @param {NonNullable<Response["body"]>} stream */
async function* lines(stream) {
  const reader = stream.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; !(chunk = await reader.read()).done;) {
      const complete = (rest + chunk.value).split("\n");
      rest = complete.pop() ?? "";
      yield* complete;
    }
  } finally {
    await reader.cancel();
  }
}
