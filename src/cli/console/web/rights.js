// Finds out what a credential may do in a bucket. No endpoint tells, so this tries requests that change nothing.

import { coveredPrefix, details } from "./errors.js";

/** @import { Bucket, Request } from "./api.js" */
/** @import { Bytes } from "./lib/bytes.js" */
/**
 * `policy` and `code` are the rights to read these. The others are the API's permissions and roles.
 * @typedef {"owner" | "policy" | "code" | "deploy" | "logs" | "jobs" | "read" | "enumerate" | "write" | "delete"} Right
 */
/** @typedef {{granted: Right[], prefix: Bytes}} Rights */
/** @typedef {Partial<Record<Right, Request>>} Probes */

/** @type {Right[]} */
const ALL = ["owner", "policy", "code", "deploy", "logs", "jobs", "read", "enumerate", "write", "delete"];
/** Whether a key, script or job has this name makes no difference. */
const NAME = "console-probe";

/** @param {Bucket} bucket @returns {Probes} */
function keyProbes({ name }) {
  /** @param {...object} txn */
  const transaction = (...txn) => ({ method: "POST", path: `/${name}`, json: { txn }, idempotencyKey: null });
  // A write is followed by a check that it makes fail. All writes of the console have a check, which needs `read`.
  return {
    read: transaction({ check: NAME, version: null }),
    enumerate: { path: `/${name}/`, query: { limit: 1 } },
    write: transaction({ set: NAME, value: "" }, { check: NAME, version: null }),
    delete: transaction({ delete: NAME }, { check: NAME, version: 1 }),
  };
}

/** @param {Bucket} bucket @returns {Probes} */
const roleProbes = (bucket) => ({
  owner: { path: `/${bucket.name}/tokens/` },
  policy: { path: `/${bucket.name}?policy` },
  code: { path: `/${bucket.name}/scripts/${NAME}?versions` },
  deploy: { path: bucket.route("secrets/") },
  logs: { path: `/${bucket.name}/scripts/${NAME}?metrics` },
  jobs: { path: bucket.route(`jobs/${NAME}`) },
});

/** @param {unknown} error */
const isForbidden = (error) => details(error).code === "forbidden";

/**
 * Fails if the credential is not valid.
 * @param {Bucket} bucket
 * @param {AbortSignal} [signal]
 * @returns {Promise<Rights>}
 */
export async function readRights(bucket, signal) {
  const policy = await bucket.policy(signal).catch((error) => (isForbidden(error) ? null : Promise.reject(error)));
  // Only the owner and tokens with a role may read the policy, and every token contains a dot.
  if (policy && !bucket.key?.includes(".")) return { granted: ALL, prefix: "" };
  /** @type {Rights} */
  const rights = { granted: [], prefix: "" };
  const probes = Object.entries({ ...keyProbes(bucket), ...(policy && roleProbes(bucket)) });
  await Promise.all(
    probes.map(async ([right, request]) => {
      const error = await bucket.call({ ...request, signal }).then(
        () => null,
        (error) => error,
      );
      const prefix = coveredPrefix(error);
      rights.prefix ||= prefix;
      // After any other failure, the page offers the action and the server decides.
      if (prefix || !isForbidden(error)) rights.granted.push(/** @type {Right} */ (right));
    }),
  );
  return rights;
}
