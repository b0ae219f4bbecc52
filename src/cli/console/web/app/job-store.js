// Reads and changes single jobs.

import { requireUnchanged } from "../errors.js";

/** @import { Bucket } from "../api.js" */
/** @import { Job } from "../types.js" */

/** @param {Bucket} bucket @param {string} id */
export const jobPath = (bucket, id) => bucket.route(`jobs/${encodeURIComponent(id)}`);

/** As in the list, without payloads. @param {Bucket} bucket @param {string} id @param {AbortSignal} [signal] */
export async function findJob(bucket, id, signal) {
  const response = await bucket.call({ path: bucket.route("jobs/"), query: { prefix: id, limit: 1 }, signal });
  return /** @type {Job[]} */ (response.json()).find((job) => job.id === id);
}

/** Tells a job from a later one with its ID. @param {Job} job */
const identity = ({ request_id, job }) => [request_id, job];

/** Tells that from a later attempt or occurrence too. @param {Job} job */
const progress = (job) => [identity(job), job.state, job.next, job.attempted];

/** @param {Bucket} bucket @param {Job} seen @param {string} method @param {(job: Job) => unknown} mustStay */
async function change(bucket, seen, method, mustStay) {
  const current = await findJob(bucket, seen.id);
  requireUnchanged("job", mustStay(seen), current && mustStay(current));
  await bucket.call({ method, path: jobPath(bucket, seen.id) });
}

/** @param {Bucket} bucket @param {Job} seen */
export const runJob = (bucket, seen) => change(bucket, seen, "POST", progress);

/** A job that keeps being retried must remain cancellable. @param {Bucket} bucket @param {Job} seen */
export const cancelJob = (bucket, seen) => change(bucket, seen, "DELETE", identity);
