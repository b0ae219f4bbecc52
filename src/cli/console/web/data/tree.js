// The open part of the key tree. It holds one page of each of a few folders, however many keys there are.

import { Pages } from "../lib/pages.js";
import { cursorAt, listKeys } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Entry } from "./store.js" */
/**
 * The next read turns to the page that has `target`.
 * @typedef {{pages: Pages, entries: Entry[], reads: number, target?: Bytes}} Folder
 */
/** @typedef {"first" | "back" | "forward"} Turn */
/**
 * A row with a `Turn` turns the page of the folder `parent`.
 * @typedef {{kind: "key" | "folder" | Turn, name: Bytes, parent: Bytes, depth: number,
 *   entry?: Entry}} Row
 */

export const PAGE = 100;
export const OPEN_MAX = 10;

/** @param {Entry[]} entries @param {Bytes} name */
const has = (entries, name) => entries.some((entry) => entry.name === name);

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

  /** Opens the folders above a key, and returns those that must be read to show it. @param {Bytes} key */
  reveal(key) {
    for (const folder of this.#open.values()) folder.target = undefined;
    /** @type {Bytes[]} */
    const unread = [];
    if (!key || !key.startsWith(this.root)) return unread;
    for (let prefix = this.root; this.open(prefix); ) {
      const folder = /** @type {Folder} */ (this.#open.get(prefix));
      const end = this.delimiter ? key.indexOf(this.delimiter, prefix.length) + 1 : 0;
      const child = end ? key.slice(0, end) : key;
      if (!has(folder.entries, child)) {
        folder.target = child;
        unread.push(prefix);
      }
      if (!end) break;
      prefix = child;
    }
    return unread;
  }

  /** @param {Bytes} prefix @param {Turn} turn */
  turn(prefix, turn) {
    const folder = this.#open.get(prefix);
    if (!folder) return;
    folder.target = undefined;
    if (turn === "first") folder.pages.jump(undefined);
    else folder.pages[turn]();
  }

  /** Reads a folder's page, and returns the bucket's revision. @param {Bytes} prefix @param {AbortSignal} signal */
  async read(prefix, signal) {
    const folder = this.#open.get(prefix);
    if (!folder) return Infinity;
    const read = ++folder.reads;
    const { cursor, page } = await this.#findPage(prefix, folder, signal);
    // A response that was overtaken must not replace a newer one.
    if (read === folder.reads) {
      if (cursor !== folder.pages.cursor) folder.pages.jump(cursor);
      [folder.entries, folder.pages.next, folder.target] = [page.entries, page.cursor, undefined];
    }
    this.isLoaded ||= prefix === this.root;
    return page.revision;
  }

  /**
   * Returns a page with the folder's target: the current one, the first, or one that begins with it. Without a target,
   * or if it does not exist, returns the current page.
   * @param {Bytes} prefix
   * @param {Folder} folder
   * @param {AbortSignal} signal
   */
  async #findPage(prefix, { pages, target }, signal) {
    /** @param {string | undefined} cursor */
    const list = async (cursor) => ({
      cursor,
      page: await listKeys(this.#bucket, { prefix, delimiter: this.delimiter, limit: PAGE, cursor }, signal),
    });
    const current = await list(pages.cursor);
    if (target === undefined || has(current.page.entries, target)) return current;
    for (const cursor of [undefined, cursorAt(target)].filter((other) => other !== current.cursor)) {
      const other = await list(cursor);
      if (has(other.page.entries, target)) return other;
    }
    return current;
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
    const rows = folder.pages.cursor ? [{ ...place, kind: folder.pages.followsGap ? "first" : "back" }] : [];
    for (const entry of folder.entries) {
      rows.push({ ...place, kind: entry.isFolder ? "folder" : "key", name: entry.name, entry });
      if (entry.isFolder) rows.push(...this.rows(entry.name, depth + 1));
    }
    if (folder.pages.next) rows.push({ ...place, kind: "forward" });
    return rows;
  }
}
