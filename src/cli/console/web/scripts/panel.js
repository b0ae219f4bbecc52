// One script: its editor and mode, beside dry runs, calls, versions and failures.

import { details, explain } from "../errors.js";
import { fill, h, liveView } from "../lib/dom.js";
import { editableText } from "../lib/editable.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, guard, mayDiscard, navigate, show } from "../router.js";
import { action, button, checkbox, form, iconButton, input, select, shortcuts, submit, tabs } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { Editor } from "../ui/editor.js";
import { notice, toast } from "../ui/feedback.js";
import { badge, remark } from "../ui/layout.js";
import { code, showMessage } from "../ui/text.js";
import { callTab } from "./call.js";
import { callersInWords, declarationNotice, declarationsOf } from "./declared.js";
import { dryRunTab } from "./dry-run.js";
import { failuresTab, versionsTab } from "./history.js";
import { hasSameMode, scriptChanges } from "./mode.js";
import { isPrivate, readApp, readScript, requireVersion, scriptPath, uploadScript } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { App, Callers, Mode, ScriptInfo } from "../types.js" */
/** @typedef {Mode & {source: string, version: number}} Saved The version of a new script is 0. */

/** @type {Saved} */
const TEMPLATE = {
  source: 'local name = kvdb.var.name or "world"\nkvdb.say("Hello, " .. name)\n',
  readonly: false,
  run_as: "caller",
  version: 0,
};

const PRIVATE_HINT = "Only the app, its jobs and the owner can call it, because app.toml does not list it as callable.";

/** @param {Mode & {version: number}} a @param {Saved} b */
const isSame = (a, b) => a.version === b.version && hasSameMode(a, b);

export class ScriptPanel {
  element = h("div", "column");
  #nameInput = input({
    class: "grow mono",
    "aria-label": "Script name",
    placeholder: "Name",
    required: true,
    pattern: "[\\w.\\-]+(/[\\w.\\-]+)*",
    title: "Letters, digits, _, - and ., optionally separated by slashes",
  });
  #title = h("div", "row grow");
  #unsaved = h("span", { hidden: true }, badge("Unsaved", "warning"));
  #runAs = select({ caller: "Runs as caller", owner: "Runs as owner" }, "caller", { "aria-label": "Permissions" });
  #runsAsOwner = h("span", { class: "hint", title: PRIVATE_HINT }, "Private: runs as owner");
  #callers = h("span", "hint slot");
  /** @type {Callers["callers"]} */
  #callersKind;
  #readonly = checkbox("Read-only");
  #editor = new Editor("Source", "lua", "");
  #declared = h("div", "slot");
  #showDeclared = liveView(this.#declared, declarationNotice);
  #changed = h("div", "slot");
  #errors = h("div", "slot");
  #inspector = h("div", { class: "scroll pad", tabindex: 0 });
  #tab = "";
  #saved = TEMPLATE;
  #text = editableText("");
  #bucket;
  #signal;
  #app;
  #onCreated;
  #tabs;
  #dryRun;
  /** Kept, so that its fields and its response outlast a save. @type {HTMLElement | undefined} */
  #call;
  #nextTabSignal;

  /**
   * @param {Bucket} bucket
   * @param {(Saved & Callers & {name: string}) | undefined} script Undefined for a new one.
   * @param {App | null} app
   * @param {AbortSignal} signal
   * @param {(name: string) => void} onCreated
   */
  constructor(bucket, script, app, signal, onCreated) {
    this.name = script?.name ?? "";
    this.#bucket = bucket;
    this.#signal = signal;
    this.#app = app;
    this.#onCreated = onCreated;
    this.#nextTabSignal = successive(signal);
    const mayEdit = bucket.may("deploy");
    const names = [...(mayEdit ? ["Dry run"] : []), "Call", "Versions", ...(bucket.may("logs") ? ["Failures"] : [])];
    this.#tabs = tabs("Inspector", names, this.#inspector, (name) => this.#showTab(name));
    this.#editor.textarea.readOnly = this.#runAs.disabled = this.#readonly.box.disabled = !mayEdit;
    const role = this.name && this.name === app?.config.main ? "app" : "script";
    this.#dryRun = dryRunTab(bucket, role, {
      script: () => ({
        ...this.#mode,
        name: this.name || this.#nameInput.value || undefined,
        source: this.#source,
        callers: this.#callersKind,
      }),
      onError: (message) => this.#showError(message),
    });
    const save = action(this.element, this.#errors, () => this.#save());
    const back = iconButton("Back to scripts", "chevron", () => navigate(bucketLink(bucket.name, "scripts")));
    back.classList.add("back");
    const mode = [this.#callers, this.#runAs, this.#runsAsOwner, this.#readonly.element];
    const toolbar = form("toolbar", save, back, this.#title, mode, mayEdit && submit("Save"));
    this.element.append(
      toolbar,
      h(
        "div",
        "workbench",
        h("div", "column gutters", this.#declared, this.#changed, this.#errors, this.#editor.element),
        h("div", "inspector", this.#tabs.element, this.#inspector),
      ),
    );
    if (mayEdit) shortcuts(this.element, { s: () => toolbar.requestSubmit(), Enter: () => this.#runDry() });
    this.element.addEventListener("input", () => (this.#unsaved.hidden = !this.#isDirty()));
    guard(signal, () => this.#isDirty());
    this.#adopt(script ?? TEMPLATE);
    this.#setCallers(script);
    this.#tabs.show(names[0]);
  }

  get version() {
    return this.#saved.version;
  }

  /** Follows what the bucket has now, unless there are edits. @param {ScriptInfo | undefined} current */
  async observe(current) {
    const isUnchanged = current && isSame(current, this.#saved);
    // A push can change the callers, a token name or a trigger without changing the script.
    const mayBePushed = this.#declared.hasChildNodes() || current?.callers !== this.#callersKind;
    if (!this.name || this.element.ariaBusy || (isUnchanged && !mayBePushed)) return;
    const version = this.version;
    // The change may be a push.
    this.#app = await readApp(this.#bucket);
    this.#setCallers(current);
    this.#showCallers();
    if (isUnchanged) return;
    const script = current && !this.#isDirty() && (await readScript(this.#bucket, this.name));
    if (version !== this.version) return;
    if (script && !this.#isDirty()) return this.#adopt(script);
    if (this.#changed.hasChildNodes()) return;
    const reload = action(this.element, this.#errors, async () => (await mayDiscard()) && this.#reload());
    const message = `Someone else has ${current ? "changed" : "deleted"} this script.`;
    fill(this.#changed, notice("warning", message, current && button("Discard mine", reload)));
  }

  /** Goes to the line of an earlier error, if there is one. @param {number} line */
  showLine(line) {
    if (!(line > 0)) return;
    fill(this.#errors, notice("info", `The error was in line ${line}. This is the current source, which may differ.`));
    this.#editor.goTo(line);
  }

  get #isPushed() {
    return Object.hasOwn(this.#app?.scripts ?? {}, this.name);
  }

  get #isPrivate() {
    return isPrivate(this.#app, this.name);
  }

  get #isAlwaysOwner() {
    return this.#isPrivate || Boolean(declarationsOf(this.#app, this.name).callable?.tokens);
  }

  get #source() {
    return this.#text.restore(this.#editor.textarea.value);
  }

  get #mode() {
    return { readonly: this.#readonly.box.checked, run_as: this.#runAs.value };
  }

  #isDirty() {
    const named = !this.name && this.#nameInput.value !== "";
    return named || this.#source !== this.#saved.source || !hasSameMode(this.#mode, this.#saved);
  }

  /** Replaces the edits. @param {Saved} saved */
  #adopt(saved) {
    this.#text = editableText(saved.source);
    this.#editor.setText(this.#text.shown);
    this.#runAs.value = saved.run_as;
    this.#readonly.box.checked = saved.readonly;
    fill(this.#errors);
    this.#rebase(saved);
  }

  /** @param {Saved} saved */
  #rebase(saved) {
    this.#saved = saved;
    this.#unsaved.hidden = !this.#isDirty();
    this.#showCallers();
    const remove = this.#bucket.may("deploy") && iconButton("Delete script", "trash", () => this.#delete());
    const labels = [badge(`Version ${saved.version}`), this.#isPushed && badge("Pushed", "accent")];
    fill(this.#title, this.name ? [h("h2", "fit", this.name), labels, remove] : this.#nameInput, this.#unsaved);
    fill(this.#changed);
    if (this.#tab && this.#tab !== "Dry run") this.#showTab(this.#tab);
  }

  /** @param {Callers} [script] */
  #setCallers(script = {}) {
    this.#callersKind = script.callers;
    // The notice above the editor names the tokens.
    this.#callers.textContent = script.callers === "tokens" ? "" : callersInWords(script);
  }

  #showCallers() {
    this.#runAs.hidden = this.#isAlwaysOwner;
    this.#runsAsOwner.hidden = !this.#isPrivate;
    this.#showDeclared(declarationsOf(this.#app, this.name));
  }

  async #reload() {
    const script = await readScript(this.#bucket, this.name, this.#signal);
    if (script) this.#adopt(script);
  }

  /** @param {string} tab */
  #showTab(tab) {
    this.#tab = tab;
    const [signal, isAlwaysOwner] = [this.#nextTabSignal(), this.#isAlwaysOwner];
    const script = { bucket: this.#bucket, name: this.name, ...this.#saved, isAlwaysOwner, signal };
    if (tab === "Dry run") fill(this.#inspector, this.#dryRun.element);
    else if (!this.name) fill(this.#inspector, remark("Save the script first."));
    else if (tab === "Call") fill(this.#inspector, (this.#call ??= this.#createCallTab()));
    else if (tab === "Failures") fill(this.#inspector, failuresTab(script));
    else
      fill(
        this.#inspector,
        versionsTab(script, () => this.#reload()),
      );
  }

  #createCallTab() {
    const mode = () => (this.#isAlwaysOwner ? { run_as: "owner" } : {});
    return callTab(this.#bucket, () => ({ ...this.#saved, ...mode(), name: this.name }), this.#signal);
  }

  #runDry() {
    if (this.#tab !== "Dry run") this.#tabs.show("Dry run");
    this.#dryRun.run();
  }

  /** Shows an error at its line. False if it names no line of this script. @param {string} message */
  #showError(message) {
    const [, name, number] = /^script `([^`]+)` line (\d+)/i.exec(message) ?? [];
    const line = name === (this.name || this.#nameInput.value || "dry_run") ? Number(number) : 0;
    this.#editor.markError(line);
    const go = button(`Go to line ${line}`, () => this.#editor.goTo(line));
    fill(this.#errors, line > 0 && notice("danger", showMessage(message), go));
    return line > 0;
  }

  /** @param {string} warning */
  #warningNotice(warning) {
    const line = Number(/^line (\d+)/.exec(warning)?.[1]);
    const go = line > 0 && button(`Go to line ${line}`, () => this.#editor.goTo(line));
    return notice("warning", showMessage(warning), go);
  }

  async #save() {
    const [name, script] = [this.name || this.#nameInput.value, { ...this.#mode, source: this.#source }];
    if (!(await this.#mayChangePushed(name))) return;
    try {
      const uploaded = await this.#upload(name, script, this.version);
      if (!uploaded) return;
      const { version, warnings } = uploaded;
      const isNew = !this.name;
      this.name = name;
      this.#editor.markError(0);
      this.#rebase({ ...script, version });
      fill(this.#errors, ...warnings.map((warning) => this.#warningNotice(warning)));
      toast(`Saved as version ${version}`);
      if (isNew && !this.#signal.aborted) this.#onCreated(name);
    } catch (error) {
      if (details(error).code !== "invalid" || !this.#showError(explain(error))) throw error;
    }
  }

  /** @param {string} name */
  async #mayChangePushed(name) {
    this.#app = await readApp(this.#bucket, this.#signal);
    if (!Object.hasOwn(this.#app?.scripts ?? {}, name)) return true;
    const body = h("p", {}, "It belongs to the app. The next ", code("kvdb push"), " replaces your change.");
    return ask({ title: "Change a pushed script?", body, verb: "Save anyway" });
  }

  /**
   * Replaces only a version that the user has seen. Returns null if the user declines.
   * @param {string} name
   * @param {Mode & {source: string}} script
   * @param {number} replaces
   * @returns {Promise<{version: number, warnings: string[]} | null>}
   */
  async #upload(name, script, replaces) {
    try {
      return await uploadScript(this.#bucket, name, script, replaces);
    } catch (error) {
      if (details(error).code !== "precondition_failed") throw error;
    }
    const theirs = await readScript(this.#bucket, name, this.#signal);
    const change = theirs ? `Saving replaces version ${theirs.version} as follows.` : "Saving creates it again.";
    const changed = `Someone else has ${theirs ? "changed" : "deleted"} this script`;
    const agreed = await ask({
      title: this.name ? changed : "This script exists already",
      body: [h("p", {}, change), scriptChanges(theirs, script)],
      verb: theirs ? "Replace" : "Create again",
      danger: true,
    });
    return agreed ? this.#upload(name, script, theirs?.version ?? 0) : null;
  }

  async #delete() {
    const body = h(
      "p",
      {},
      code(this.name),
      " and all its versions are deleted for good.",
      this.#isPushed && " It was pushed, so the app may stop working.",
    );
    // The panel follows changes behind the dialog.
    const [bucket, name, seen] = [this.#bucket, this.name, this.version];
    async function run() {
      await requireVersion(bucket, name, seen);
      await bucket.call({ method: "DELETE", path: scriptPath(bucket, name) });
    }
    if (!(await ask({ title: "Delete this script?", body, verb: "Delete", danger: true, run }))) return;
    toast("Script deleted");
    show(bucketLink(this.#bucket.name, "scripts"));
  }
}
