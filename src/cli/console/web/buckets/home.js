// The list of buckets.

import { BUCKET_NAME, adminCall, keys } from "../api.js";
import { isDeniedByProxy, needsKey } from "../errors.js";
import { h } from "../lib/dom.js";
import { number, size } from "../lib/format.js";
import { Pages } from "../lib/pages.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, navigate, rebuild } from "../router.js";
import { button, field, form, input, submit } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { empty, load } from "../ui/feedback.js";
import { card, cursorPager, table } from "../ui/layout.js";
import { showMessage } from "../ui/text.js";
import { createBucket } from "./create.js";

/** @import { BucketSize } from "../types.js" */

const PAGE = 50;

/** @param {AbortSignal} signal */
export function homePage(signal) {
  const name = input({ required: true, pattern: BUCKET_NAME, title: "1 to 64 letters, digits, _ and -" });
  const open = form(
    "row fields pad",
    () => navigate(bucketLink(name.value)),
    field("Bucket name", name),
    submit("Open", ""),
  );
  const create = button("New bucket", createBucket, { kind: "primary", symbol: "plus" });
  const element = h(
    "div",
    "column",
    h("div", "page-head", h("div", "row", h("h1", "grow", "Buckets"), create)),
    h("div", "page", h("div", "stack", bucketList(signal), card("Open by name", null, open))),
  );
  return { element };
}

/** @param {AbortSignal} signal */
function bucketList(signal) {
  const content = h("div");
  const nextSignal = successive(signal);
  let pages = new Pages();
  const pager = cursorPager(() => pages, reload);
  const filter = input({ type: "search", "aria-label": "Filter buckets by prefix", placeholder: "Filter by prefix" });
  filter.hidden = !keys.admin;
  filter.addEventListener("input", () => {
    pages = new Pages();
    reload();
  });

  function reload() {
    const signal = nextSignal();
    load(content, signal, async () => {
      if (!keys.admin) return locked("Listing buckets needs the admin key");
      const query = { prefix: filter.value.trim(), limit: PAGE, cursor: pages.cursor };
      try {
        const response = await adminCall({ path: "/-/buckets", query, signal });
        pages.next = response.headers.get("x-kvdb-cursor") ?? undefined;
        pager.update();
        return bucketTable(/** @type {BucketSize[]} */ (response.json()), filter.value !== "");
      } catch (error) {
        if (needsKey(error)) return locked("The cluster rejected the admin key");
        if (!isDeniedByProxy(error)) throw error;
        const advice = "Open a bucket by name, or start the console with a node's own `--url`.";
        return empty("lock", "A proxy denies the list of buckets", showMessage(advice));
      }
    });
  }
  reload();
  return card("All buckets", filter, content, pager.element);
}

/** @param {BucketSize[]} buckets @param {boolean} filtered */
function bucketTable(buckets, filtered) {
  if (buckets.length === 0 && filtered) return empty("bucket", "No bucket matches", "Try a shorter prefix.");
  if (buckets.length === 0)
    return empty("bucket", "No buckets yet", "Choose New bucket to hold keys, scripts or an app.");
  return table(
    {
      Name: ({ id }) => h("a", { href: bucketLink(id), class: "mono" }, h("bdi", {}, id)),
      // Only a bucket that does not serve has a state, so most lists need no column for it.
      ...(buckets.some(({ state }) => state) && { State: ({ state = "serving" }) => state }),
      Keys: (bucket) => number(bucket.keys),
      Size: (bucket) => size(bucket.bytes),
      Scripts: (bucket) => number(bucket.scripts),
      Tokens: (bucket) => number(bucket.tokens),
    },
    buckets,
  ).element;
}

/** @param {string} title */
const locked = (title) =>
  empty("lock", title, "Without it, you can still open a bucket by name.", button("Enter admin key", askForAdminKey));

export function askForAdminKey() {
  const key = input({ type: "password", required: true });
  const body = field("Admin key", key, "It stays in this tab's memory. It lists buckets, but opens none.");
  async function run() {
    await adminCall({ path: "/-/buckets", query: { limit: 1 }, key: key.value });
    keys.admin = key.value;
    rebuild();
  }
  return ask({ title: "Enter the admin key", body, verb: "Use key", run });
}
