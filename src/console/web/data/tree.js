// The open part of the key tree. It holds one page of each of a few folders, however many keys there are.

import { Pages } from "../lib/pages.js";
import { listKeys } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Entry } from "./store.js" */
/** @typedef {{pages: Pages, entries: Entry[], reads: number}} Folder */
/**
 * A row `back` or `forward` turns the page of the folder `parent`.
 * @typedef {{kind: "key" | "folder" | "back" | "forward", name: Bytes, parent: Bytes, depth: number,
 *   entry?: Entry}} Row
 */

export const PAGE = 100;
export const OPEN_MAX = 10;

export class Tree {
  #bucket;
  /** By prefix, in the order of opening. The first is the root. @type {Map<Bytes, Folder>} */
  #open = new Map();
  /** True once the root has been read. */
  isLoaded = false;

  /** @param {Bucket} bucket @param {Bytes} root @param {string} delimiter */
  constructor(bucket, root, delimiter) {
    this.#bucket = bucket;
    this.root = root;
    this.delimiter = delimiter;
    this.open(root);
  }

  /** @param {Bytes} prefix */
  isOpen(prefix) {
    return this.#open.has(prefix);
  }

  /** At the limit, closes the oldest folder that is no ancestor. False if there is none. @param {Bytes} prefix */
  open(prefix) {
    if (this.#open.has(prefix)) return true;
    if (this.#open.size >= OPEN_MAX) {
      const oldest = [...this.#open.keys()].find((other) => !prefix.startsWith(other));
      if (oldest === undefined) return false;
      this.close(oldest);
    }
    this.#open.set(prefix, { pages: new Pages(), entries: [], reads: 0 });
    return true;
  }

  /** @param {Bytes} prefix */
  close(prefix) {
    for (const other of this.#open.keys()) if (other.startsWith(prefix)) this.#open.delete(other);
  }

  /** Opens the folders above a key, and returns those that were closed. @param {Bytes} key */
  reveal(key) {
    const opened = [];
    const within = this.delimiter && key.startsWith(this.root);
    for (let end = this.root.length; within && (end = key.indexOf(this.delimiter, end) + 1) > 0;) {
      const prefix = key.slice(0, end);
      if (!this.isOpen(prefix) && this.open(prefix)) opened.push(prefix);
    }
    return opened;
  }

  /** @param {Bytes} prefix @param {"back" | "forward"} direction */
  turn(prefix, direction) {
    this.#open.get(prefix)?.pages[direction]();
  }

  /** Reads a folder's page, and returns the bucket's revision. @param {Bytes} prefix @param {AbortSignal} signal */
  async read(prefix, signal) {
    const folder = this.#open.get(prefix);
    if (!folder) return Infinity;
    const read = ++folder.reads;
    const query = { prefix, delimiter: this.delimiter, limit: PAGE, cursor: folder.pages.cursor };
    const page = await listKeys(this.#bucket, query, signal);
    // A response that was overtaken must not replace a newer one.
    if (read === folder.reads) [folder.entries, folder.pages.next] = [page.entries, page.cursor];
    this.isLoaded ||= prefix === this.root;
    return page.revision;
  }

  /** Reads every open folder, and returns a revision that all of them reflect. @param {AbortSignal} signal */
  async readAll(signal) {
    let revision = Infinity;
    for (const prefix of [...this.#open.keys()]) revision = Math.min(revision, await this.read(prefix, signal));
    return revision;
  }

  /** @param {Bytes} [parent] @param {number} [depth] @returns {Row[]} */
  rows(parent = this.root, depth = 0) {
    const folder = this.#open.get(parent);
    if (!folder) return [];
    const place = { name: parent, parent, depth };
    /** @type {Row[]} */
    const rows = folder.pages.cursor ? [{ ...place, kind: "back" }] : [];
    for (const entry of folder.entries) {
      rows.push({ ...place, kind: entry.isFolder ? "folder" : "key", name: entry.name, entry });
      if (entry.isFolder) rows.push(...this.rows(entry.name, depth + 1));
    }
    if (folder.pages.next) rows.push({ ...place, kind: "forward" });
    return rows;
  }
}
