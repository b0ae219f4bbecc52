import { adminCall, keys } from "./api.js";
import { monitorCluster } from "./cluster/status.js";
import { h, liveList, liveView } from "./lib/dom.js";
import { bucketLink } from "./router.js";
import { iconButton } from "./ui/controls.js";
import { icon } from "./ui/icons.js";

/** @import { Health } from "./cluster/status.js" */
/** @import { Route } from "./router.js" */
/** @import { BucketSize } from "./types.js" */

const SHORTCUTS_MAX = 20;

export function sidebar() {
  const buckets = h("a", { href: "#/" }, icon("grid"), "Buckets");
  const cluster = h("a", { href: "#/cluster" }, icon("cluster"), "Cluster");
  const load = h("a", { href: "#/load" }, icon("pulse"), "Load");
  const shortcuts = h("div", "shortcuts");
  const heading = h("div", { class: "label", hidden: true }, "Go to bucket");
  const setShortcuts = liveList(shortcuts, (/** @type {string} */ name) =>
    h("a", { href: bucketLink(name) }, icon("bucket"), h("span", "ellipsis", name)),
  );
  const element = h(
    "header",
    "sidebar",
    h(
      "div",
      "brand",
      h("img", { src: "/src/cli/console/web/logo.svg", alt: "", width: 24, height: 24 }),
      "KVdb",
      h("span", "muted", "console"),
    ),
    h("nav", { "aria-label": "Main" }, buckets, cluster, load, heading, shortcuts),
    h("div", "sidebar-foot", healthLight(), themeButton()),
  );

  /** @type {string[]} */
  let listed = [];
  let current = "";
  function draw() {
    const opened = [...keys.buckets.keys()].slice(-SHORTCUTS_MAX);
    const names = [...new Set([...listed, ...opened])].sort();
    heading.hidden = names.length === 0;
    setShortcuts(names).forEach((link, index) => (link.ariaCurrent = names[index] === current ? "true" : null));
  }
  async function list() {
    const response = await adminCall({ path: "/-/buckets", query: { limit: SHORTCUTS_MAX } });
    listed = /** @type {BucketSize[]} */ (response.json()).map(({ id }) => id);
    draw();
  }
  keys.events.addEventListener("change", draw);

  /** @param {Route} route @param {boolean} reload */
  function update(route, reload) {
    // The page of buckets reports why they cannot be listed.
    if (keys.admin && (reload || route.bucket !== current || listed.length === 0)) list().catch(() => {});
    current = route.bucket;
    cluster.ariaCurrent = route.page === "cluster" ? "page" : null;
    load.ariaCurrent = route.page === "load" ? "page" : null;
    buckets.ariaCurrent = !cluster.ariaCurrent && !load.ariaCurrent && !current ? "page" : null;
    draw();
  }
  return { element, update };
}

function healthLight() {
  const element = h("div");
  const show = liveView(element, (/** @type {Health} */ { tone, text }) => h("span", `status ${tone}`, text));
  monitorCluster(new AbortController().signal, ({ health }) => show(health));
  return element;
}

function themeButton() {
  const { dataset } = document.documentElement;
  dataset.theme = localStorage.getItem("theme") ?? "";
  return iconButton("Switch between light and dark", "theme", () => {
    const shown = dataset.theme || (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
    dataset.theme = shown === "dark" ? "light" : "dark";
    localStorage.setItem("theme", dataset.theme);
  });
}
