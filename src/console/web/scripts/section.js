// The section Scripts: their list beside the open one.

import { fill, h, liveList } from "../lib/dom.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, mayDiscard, show } from "../router.js";
import { button } from "../ui/controls.js";
import { empty, load, poll } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import { remark } from "../ui/layout.js";
import { ScriptPanel } from "./panel.js";
import { listScripts, readApp, readScript } from "./store.js";

/** @import { Bucket } from "../api.js" */

const REFRESH_MS = 2000;

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function scriptsSection(bucket, signal) {
  const list = h("nav", { "aria-label": "Scripts" });
  const none = h("div", { hidden: true }, remark("No scripts yet."));
  const setNames = liveList(list, (/** @type {string} */ name) =>
    h("a", { class: "item", href: bucketLink(bucket.name, "scripts", name) }, icon("code"), h("span", "mono ellipsis", name)));
  const detail = h("div", "column");
  const nextSignal = successive(signal);
  /** @type {string[]} */
  let names = [];
  let selected = "";
  /** @type {ScriptPanel | undefined} */
  let panel;

  const draw = () => setNames(names).forEach((link, at) => (link.ariaCurrent = names[at] === selected ? "true" : null));

  /** @param {AbortSignal} round */
  async function refresh(round) {
    const [asked, version] = [panel, panel?.version];
    const scripts = await listScripts(bucket, round);
    names = scripts.map(({ name }) => name);
    none.hidden = names.length > 0;
    draw();
    // After a save in the meantime, the list is older than the panel.
    if (asked?.version === version) await asked?.observe(scripts.find(({ name }) => name === asked.name));
  }

  /** Opens a script, or a new one for an empty name. @param {string} name */
  function open(name) {
    const own = nextSignal();
    element.classList.add("open");
    load(detail, own, async () => {
      const [script, app] = await Promise.all([name ? readScript(bucket, name, own) : undefined, readApp(bucket, own)]);
      if (name && !script) return empty("code", "No such script", "It was deleted, or never existed.", backLink());
      panel = new ScriptPanel(bucket, script, app, own, (saved) => {
        history.replaceState(null, "", bucketLink(bucket.name, "scripts", saved));
        names = [...new Set([...names, saved])].sort();
        show(location.hash);
      });
      return panel.element;
    });
  }

  const backLink = () => h("a", { class: "button", href: bucketLink(bucket.name, "scripts") }, "Back to scripts");

  async function create() {
    if (!(await mayDiscard())) return;
    show(bucketLink(bucket.name, "scripts"));
    open("");
  }

  /** @param {string} name */
  function select(name) {
    selected = name;
    draw();
    if (name && name === panel?.name) return;
    panel = undefined;
    if (name) return open(name);
    nextSignal();
    element.classList.remove("open");
    fill(detail, empty("code", "No script is open", "Scripts are written in Lua, and each call is one transaction."));
  }

  const element = h("div", "split",
    h("div", "split-list",
      h("div", "toolbar", button("New script", create, { symbol: "plus" })),
      poll(REFRESH_MS, signal, refresh),
      h("div", "scroll", list, none)),
    detail);
  return { element, select };
}
