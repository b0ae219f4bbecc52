// The section Scripts: their list beside the open one.

import { fill, h, liveList } from "../lib/dom.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, mayDiscard, show } from "../router.js";
import { button } from "../ui/controls.js";
import { empty, load, poll } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import { remark } from "../ui/layout.js";
import { callersInWords } from "./declared.js";
import { ScriptPanel } from "./panel.js";
import { listScripts, readApp, readScript } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Params } from "../router.js" */
/** @import { Callers } from "../types.js" */
/** @typedef {Callers & {name: string, run_as?: string}} Listed */

const REFRESH_MS = 2000;

/** @param {Bucket} bucket @param {AbortSignal} signal */
export const scriptsSection = (bucket, signal) => new ScriptsSection(bucket, signal);

class ScriptsSection {
  #list = h("nav", { "aria-label": "Scripts" });
  #setScripts = liveList(this.#list, (/** @type {Listed} */ script) => this.#item(script));
  #none = h("div", { hidden: true }, remark("No scripts yet."));
  #detail = h("div", "column");
  /** @type {Listed[]} */
  #scripts = [];
  #selected = "";
  /** @type {ScriptPanel | undefined} */
  #panel;
  #bucket;
  #nextSignal;

  /** @param {Bucket} bucket @param {AbortSignal} signal */
  constructor(bucket, signal) {
    this.#bucket = bucket;
    this.#nextSignal = successive(signal);
    const create = button("New script", () => this.#create(), { symbol: "plus" });
    const toolbar = bucket.may("deploy") && h("div", "toolbar", create);
    const state = poll(REFRESH_MS, signal, (round) => this.#refresh(round));
    const list = h("div", "split-list", toolbar, state, h("div", "scroll", this.#list, this.#none));
    this.element = h("div", "split", list, this.#detail);
  }

  /** @param {string} item @param {Params} query Names a script and a line, instead of `item`. */
  select(item, query) {
    const [name, line] = [query.name ?? item, parseInt(query.line ?? "")];
    this.#selected = name;
    this.#draw();
    if (name && name === this.#panel?.name) return this.#panel.showLine(line);
    this.#panel = undefined;
    if (name) return this.#open(name, line);
    this.#nextSignal();
    this.element.classList.remove("open");
    const advice = "Select one in the list. Scripts are written in Lua, and each call is one transaction.";
    fill(this.#detail, empty("code", "No script is open", advice));
  }

  /** @param {string} [name] */
  #link(name) {
    return bucketLink(this.#bucket.name, "scripts", name);
  }

  /** @param {Listed} script */
  #item(script) {
    const { name, callers, tokens } = script;
    const runsAs = callers === "anyone" ? script.run_as : tokens?.length && "owner";
    const title = callers && callersInWords(script) + (runsAs ? `, and it runs as ${runsAs}` : "");
    // The title says the same to a screen reader.
    const label = callers && h("span", { class: "hint", "aria-hidden": "true" }, callers);
    const attributes = { class: "item", href: this.#link(name), title };
    return h("a", attributes, icon("code"), h("span", "grow mono ellipsis", name), label);
  }

  #draw() {
    const links = this.#setScripts(this.#scripts);
    links.forEach((link, index) => (link.ariaCurrent = this.#scripts[index].name === this.#selected ? "true" : null));
  }

  /** @param {AbortSignal} signal */
  async #refresh(signal) {
    const [panel, version] = [this.#panel, this.#panel?.version];
    const scripts = await listScripts(this.#bucket, signal);
    this.#scripts = scripts.map(({ name, callers, tokens, run_as }) => ({ name, callers, tokens, run_as }));
    this.#none.hidden = scripts.length > 0;
    this.#draw();
    // After a save in the meantime, the list is older than the panel.
    if (panel?.version === version) await panel?.observe(scripts.find(({ name }) => name === panel.name));
  }

  /** Opens a script, or a new one for an empty name. @param {string} name @param {number} [line] */
  #open(name, line = 0) {
    const [bucket, signal] = [this.#bucket, this.#nextSignal()];
    this.element.classList.add("open");
    load(this.#detail, signal, async () => {
      const script = name ? await readScript(bucket, name, signal) : undefined;
      const back = h("a", { class: "button", href: this.#link() }, "Back to scripts");
      if (name && !script) return empty("code", "No such script", "It was deleted, or never existed.", back);
      const app = await readApp(bucket, signal);
      this.#panel = new ScriptPanel(bucket, script, app, signal, (created) => this.#onCreated(created));
      // The editor can scroll only once it is in the page.
      requestAnimationFrame(() => signal.aborted || this.#panel?.showLine(line));
      return this.#panel.element;
    });
  }

  async #create() {
    if (!(await mayDiscard())) return;
    show(this.#link());
    this.#open("");
  }

  /** @param {string} name */
  #onCreated(name) {
    if (!this.#scripts.some((script) => script.name === name)) this.#scripts.push({ name });
    this.#scripts.sort((a, b) => (a.name < b.name ? -1 : 1));
    this.#none.hidden = true;
    show(this.#link(name));
  }
}
