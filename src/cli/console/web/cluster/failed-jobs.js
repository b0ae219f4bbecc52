// The cluster's failed jobs, by bucket.

import { adminCall, keys } from "../api.js";
import { h } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { queryLink } from "../router.js";
import { load } from "../ui/feedback.js";
import { badge, card, pagedTable, remark } from "../ui/layout.js";

/** @import { BucketSize } from "../types.js" */

/** @param {number} total @param {AbortSignal} signal */
export function failedJobsCard(total, signal) {
  const buckets = keys.admin
    ? load(h("div"), signal, () => bucketTable(signal))
    : remark("Listing their buckets needs the admin key.");
  return card("Failed jobs", badge(count(total, "job"), "danger"), buckets);
}

/** @param {AbortSignal} signal */
async function bucketTable(signal) {
  const response = await adminCall({ path: "/-/buckets", signal });
  const buckets = /** @type {BucketSize[]} */ (response.json());
  const table = pagedTable(
    {
      Bucket: ({ id }) => h("a", { href: queryLink(id, "jobs", { state: "failed" }), class: "mono" }, id),
      Failed: ({ failed_jobs: failed = 0 }) => number(failed),
    },
    buckets.filter((bucket) => bucket.failed_jobs),
  );
  const isPartial = response.headers.has("x-kvdb-cursor");
  return [table, isPartial && remark(`Only the first ${count(buckets.length, "bucket")} were searched.`)];
}
