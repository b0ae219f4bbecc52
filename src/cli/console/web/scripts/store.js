// Reads and writes scripts.

import { orMissing, requireUnchanged } from "../errors.js";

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

/** Fails unless calls still run this version. @param {Bucket} bucket @param {string} name @param {number} version */
export const requireVersion = async (bucket, name, version) =>
  requireUnchanged("script", version, (await findScript(bucket, name))?.version);

/** Null without an app. @param {Bucket} bucket @param {AbortSignal} [signal] */
export const readApp = async (bucket, signal) =>
  /** @type {App | null} */ (await orMissing(bucket.get(bucket.route("app"), signal)));

/**
 * True for a script that only the app, its jobs and the owner can call. It runs as the owner, whatever its mode says.
 * @param {App | null} app
 * @param {string} name
 */
export const isPrivate = (app, name) =>
  app !== null && Object.hasOwn(app.scripts, name) && !Object.hasOwn(app.config.callable ?? {}, name);

/** @param {Bucket} bucket @param {ScriptInfo} info @param {AbortSignal} [signal] */
export const readVersion = async (bucket, { name, version }, signal) =>
  (await bucket.call({ path: scriptPath(bucket, name), query: { source: true, version }, signal })).text();

/** @param {Bucket} bucket @param {string} name @param {AbortSignal} [signal] */
export async function readScript(bucket, name, signal) {
  const info = await findScript(bucket, name, signal);
  return info && { ...info, source: await readVersion(bucket, info, signal) };
}

/**
 * Returns the new version and the likely mistakes in the source. An upload always sets the mode.
 * @param {Bucket} bucket
 * @param {string} name
 * @param {Mode & {source: string}} script
 * @param {number} replaces The version that must be current; 0 if there must be none.
 */
export async function uploadScript(bucket, name, { source, readonly, run_as }, replaces) {
  const headers = replaces ? { "if-match": `"${replaces}"` } : { "if-none-match": "*" };
  const request = { method: "PUT", path: scriptPath(bucket, name), query: { readonly, run_as }, headers, body: source };
  const response = await bucket.call(request);
  // A browser joins repeated headers with commas, which the messages contain too.
  const warnings = response.headers.get("x-kvdb-warning")?.split(/, (?=line \d+: |there are more )/) ?? [];
  return { version: Number(response.text()), warnings };
}
