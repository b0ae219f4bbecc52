// One key: its value and metadata, and edits that overwrite nobody's change.

import { details } from "../errors.js";
import { fromArray, fromText, toArray, toText } from "../lib/bytes.js";
import { fill, h, uniqueId } from "../lib/dom.js";
import { isJson, isJsonType } from "../lib/editable.js";
import { dateTime, parseDuration, size } from "../lib/format.js";
import { bucketLink, guard, mayDiscard, navigate, show } from "../router.js";
import { action, button, field, form, iconButton, input, shortcuts, submit } from "../ui/controls.js";
import { ask, inform } from "../ui/dialog.js";
import { diffView } from "../ui/diff-view.js";
import { empty, load, notice, toast } from "../ui/feedback.js";
import { badge } from "../ui/layout.js";
import { showBytes } from "../ui/text.js";
import { confirmInvalidJson, confirmOverwrite, confirmRecreation } from "./questions.js";
import { deleteKey, readKey, writeKey } from "./store.js";
import { ValueEditor } from "./value-editor.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Stored } from "./store.js" */

/** No request can be larger. */
const UPLOAD_BYTES_MAX = 8 << 20;
const JSON_TYPE = "application/json";
const EXPIRY_HINT = "Expires takes a lifetime, not a date: 90, 30m or 7d, or 0 for never.";

export class KeyPanel {
  element = h("div", "column");
  #name = input({ class: "grow mono", "aria-label": "Key", placeholder: "Key, such as user:1:name", required: true });
  #type = input();
  #expiryHint = h("div", { class: "hint", id: uniqueId() }, EXPIRY_HINT);
  #expiry = input();
  #toolbar = h("div", "toolbar");
  #summary = h("span", "grow hint summary");
  #unsaved = h("span", { hidden: true }, badge("Unsaved", "warning"));
  #conflict = h("div", "slot");
  #conflictText = h("span");
  #errors = h("div", "slot");
  #body = h("div", "column");
  /** The stored state on which the edits are based. @type {Stored | null} */
  #base = null;
  /** The state at the last read; undefined before the first. @type {Stored | null | undefined} */
  #latest;
  /** Ends with the first read, or with the running action. @type {Promise<unknown>} */
  #settled = Promise.resolve();
  #value;
  #bucket;
  #key;
  #signal;

  /** @param {Bucket} bucket @param {Bytes | null} key Null for a new key. @param {AbortSignal} signal */
  constructor(bucket, key, signal) {
    this.#bucket = bucket;
    this.#key = key;
    this.#signal = signal;
    this.#value = new ValueEditor(!bucket.may("write"), () => this.#showDefaultType());
    if (bucket.may("write")) this.#expiry.setAttribute("aria-describedby", this.#expiryHint.id);
    else this.#type.readOnly = this.#expiry.readOnly = true;
    guard(signal, () => this.#isDirty());
    this.#drawToolbar();
    const save = this.#action(() => this.#save(this.#base));
    const editor = form("column gutters", save, this.#toolbar, this.#body);
    shortcuts(editor, { s: () => bucket.may("write") && editor.requestSubmit() });
    editor.addEventListener("input", () => (this.#unsaved.hidden = !this.#isDirty()));
    this.element.append(editor);
    if (key === null) this.#adopt(null);
    else load(this.#body, signal, () => this.#track(readKey(bucket, key, signal).then((own) => this.#adopt(own))));
  }

  get key() {
    return this.#key;
  }

  #drawToolbar() {
    const key = this.#key;
    const back = iconButton("Back to keys", "chevron", () => navigate(bucketLink(this.#bucket.name)));
    back.classList.add("back");
    const title = key === null ? this.#name : h("h2", { tabindex: key.length > 100 && 0 }, showBytes(key));
    const mayDelete = key !== null && this.#bucket.may("delete");
    const remove = mayDelete && iconButton("Delete key", "trash", () => this.#delete());
    fill(this.#toolbar, back, title, this.#unsaved, remove);
  }

  /** @param {string} prefix */
  focusName(prefix) {
    this.#name.defaultValue = prefix;
    this.#name.focus();
    this.#name.setSelectionRange(prefix.length, prefix.length);
  }

  /** Shows the current value, or a conflict if there are edits. */
  async refresh() {
    await this.#settled;
    if (this.#latest === undefined) return;
    await this.#compare().catch((error) => this.#signal.aborted || Promise.reject(error));
  }

  async #compare() {
    if (this.#key === null) return;
    const known = this.#latest;
    const latest = await readKey(this.#bucket, this.#key, this.#signal, known);
    if (known !== this.#latest) return;
    if (latest === known) return this.#showExpiry();
    this.#latest = latest;
    if (this.#isDirty() && !this.#hasSaved(latest)) this.#showConflict(latest);
    else this.#adopt(latest);
  }

  /** @param {() => Promise<unknown>} task */
  #action(task) {
    return action(this.element, this.#errors, () => this.#track(task()));
  }

  /** Makes a refresh wait for the work. @template T @param {Promise<T>} work */
  #track(work) {
    this.#settled = work.catch(() => {});
    return work;
  }

  #isDirty() {
    const named = this.#key === null && this.#name.value !== this.#name.defaultValue;
    return named || this.#expiry.value !== "" || !this.#hasSaved(this.#base ?? { value: "", type: "" });
  }

  /** @param {{value: Bytes, type: string} | null} stored */
  #hasSaved(stored) {
    return this.#expiry.value === "" && this.#value.bytes === stored?.value && this.#type.value === stored.type;
  }

  /** Replaces the edits, and returns the content of the panel. @param {Stored | null} stored */
  #adopt(stored) {
    const keepsValue = this.#base !== null && this.#value.bytes === stored?.value;
    if (!keepsValue) this.#value.set(stored?.value ?? "", stored?.type ?? "", this.#base ? this.#value.view : "");
    this.#type.value = stored?.type ?? "";
    this.#expiry.value = "";
    this.#rebase(stored);
    if (!stored && this.#key !== null) {
      fill(this.#body, empty("file", "No such key", "It was deleted, has expired or never existed."));
    } else if (!this.#body.contains(this.#value.element)) {
      fill(this.#body, this.#layout());
    }
    return [...this.#body.children];
  }

  /** @param {Stored | null} stored */
  #rebase(stored) {
    this.#base = this.#latest = stored;
    this.#showDefaultType();
    this.#showExpiry();
    this.#unsaved.hidden = !this.#isDirty();
    fill(this.#summary, stored && `${size(stored.size)} · version ${stored.version}`);
    fill(this.#conflict);
    fill(this.#errors);
  }

  #showExpiry() {
    const stored = this.#base;
    this.#expiry.placeholder = stored ? (stored.expiresAt ? dateTime(stored.expiresAt) : "Never") : "Bucket's default";
  }

  #layout() {
    const picker = h("input", { type: "file", hidden: true });
    picker.addEventListener(
      "change",
      this.#action(() => this.#upload(picker)),
    );
    const mayWrite = this.#bucket.may("write");
    const tools = [
      mayWrite && iconButton("Upload a file as the value", "upload", () => picker.click()),
      iconButton("Download the value", "download", () => download(this.#key ?? "value", this.#value.bytes)),
    ];
    const fields = [field("Content type", this.#type), field("Expires", this.#expiry)];
    return h(
      "div",
      "column gutters",
      h("div", "toolbar", this.#value.tabs, this.#summary, tools, picker),
      this.#conflict,
      this.#errors,
      this.#value.element,
      h("div", "toolbar foot row fields", fields, mayWrite && [submit("Save"), this.#expiryHint]),
    );
  }

  /** @param {HTMLInputElement} picker */
  async #upload(picker) {
    const [file] = picker.files ?? [];
    picker.value = "";
    if (!file) return;
    if (file.size > UPLOAD_BYTES_MAX) throw new Error(`This file has ${size(file.size)}, too much for a value.`);
    if (this.#value.bytes !== (this.#base?.value ?? "") && !(await mayDiscard())) return;
    this.#value.set(fromArray(new Uint8Array(await file.arrayBuffer())), file.type);
    this.#type.value = file.type;
    this.#unsaved.hidden = !this.#isDirty();
  }

  /** The content type of a write. @param {Stored | null} over The stored state that it replaces. */
  #typeOver(over) {
    const typed = this.#type.value;
    const chosen = over && typed === this.#base?.type ? over.type : typed;
    return chosen || (this.#becomesJson(over) && isJson(toText(this.#value.bytes) ?? "") ? JSON_TYPE : "");
  }

  /** JSON that is already stored without a type is served as before. @param {Stored | null} over */
  #becomesJson(over) {
    return this.#value.view === "JSON" && !(over && isJson(toText(over.value) ?? ""));
  }

  #showDefaultType() {
    this.#type.placeholder = this.#becomesJson(this.#base) ? JSON_TYPE : "text/plain";
  }

  /** @param {Stored | null} over The stored state that this write replaces. */
  async #save(over) {
    const key = this.#key ?? fromText(this.#name.value);
    const [value, typed, lifetime] = [this.#value.bytes, this.#type.value, this.#expiry.value];
    const type = this.#typeOver(over);
    const kept = over ? (over.expiresAt ? { expires_at: over.expiresAt } : { ttl: 0 }) : {};
    const expiry = lifetime ? { ttl: parseDuration(lifetime) } : kept;
    const expectsJson = this.#value.view === "JSON" || isJsonType(type);
    if (expectsJson && !isJson(toText(value) ?? "") && !(await confirmInvalidJson())) return;
    const isNew = this.#key === null;
    this.#name.readOnly = true;
    try {
      const version = await writeKey(this.#bucket, key, over?.version ?? null, { value, type, expiry });
      this.#key = key;
      // Whatever was typed during the request remains an edit.
      if (this.#expiry.value === lifetime) this.#expiry.value = "";
      if (this.#type.value === typed) this.#type.value = type;
      const expiresAt = lifetime ? expiry.ttl && Date.now() + expiry.ttl * 1000 : over?.expiresAt;
      this.#rebase({ value, type, version, size: value.length, expiresAt: expiresAt ?? 0 });
    } catch (error) {
      if (details(error).code !== "conflict") throw error;
      if (isNew) throw new Error("This key exists already. Choose another name, or open it to edit it.", { cause: error });
      return await this.#reportRejection();
    } finally {
      this.#name.readOnly = false;
    }
    // Learns the default expiry, which the next save must keep. A refresh repeats this if it fails.
    if (!over && !lifetime) await this.#compare().catch(() => {});
    toast("Saved");
    if (!isNew || this.#signal.aborted) return;
    this.#drawToolbar();
    show(bucketLink(this.#bucket.name, "data", key));
  }

  async #reportRejection() {
    await this.#compare();
    const cause = this.#latest ? "someone else changed this key" : "this key has expired or was deleted";
    const message = `Not saved, because ${cause}.`;
    if (!this.#conflict.hasChildNodes()) throw new Error(message);
    fill(this.#conflictText, message);
  }

  /** @param {Stored | null} theirs */
  #showConflict(theirs) {
    const changed = "Someone else changed this key while you were editing.";
    fill(this.#conflictText, theirs ? changed : "This key has expired or was deleted.");
    // A key that keeps changing must not keep replacing the buttons.
    if (theirs && this.#conflict.hasChildNodes()) return;
    const isText = theirs && toText(theirs.value) !== null && toText(this.#value.bytes) !== null;
    const text = (/** @type {Bytes | undefined} */ bytes) => toText(bytes ?? "") ?? "";
    const changes = () => isText && diffView(text(this.#latest?.value), text(this.#value.bytes));
    const discard = async () => (await mayDiscard()) && this.#adopt(this.#latest ?? null);
    const overwrite = this.#action(async () => {
      const seen = this.#latest ?? null;
      const agreed = seen
        ? confirmOverwrite(seen, { type: this.#typeOver(seen), lifetime: this.#expiry.value }, changes())
        : confirmRecreation(this.#bucket, this.#expiry.value, this.#signal);
      if (await agreed) await this.#save(seen);
    });
    fill(
      this.#conflict,
      notice(
        "warning",
        this.#conflictText,
        isText && button("Compare", () => inform("From their value to yours", changes())),
        button("Discard mine", discard),
        button("Overwrite", overwrite),
      ),
    );
  }

  async #delete() {
    const [key, stored] = [this.#key, this.#base];
    if (key === null || !stored) return;
    const body = h(
      "p",
      {},
      h("code", {}, showBytes(key)),
      " is deleted for good, unless it has changed since you saw it.",
    );
    const run = () => deleteKey(this.#bucket, key, stored.version);
    if (!(await ask({ title: "Delete this key?", body, verb: "Delete", danger: true, run }))) return;
    toast("Key deleted");
    show(bucketLink(this.#bucket.name));
  }
}

/** @param {Bytes} key @param {Bytes} value */
function download(key, value) {
  const href = URL.createObjectURL(new Blob([toArray(value)], { type: "application/octet-stream" }));
  h("a", { href, download: key.replace(/[^\w.-]+/g, "_") }).click();
  URL.revokeObjectURL(href);
}
