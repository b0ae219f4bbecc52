import { diff } from "../lib/diff.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { showText } from "./text.js";

const CONTEXT = 3;
const LINES_MAX = 1000;

/** A unified diff. @param {string} before @param {string} after */
export function diffView(before, after) {
  if (before === after) return h("p", "muted", "The text is the same.");
  const lines = diff(before.split("\n"), after.split("\n"));
  const rows = [];
  let [number, next] = [0, 0];
  for (const [index, { kind, text }] of lines.entries()) {
    if (kind !== "removed") number++;
    const near = lines.slice(Math.max(0, index - CONTEXT), index + CONTEXT + 1);
    if (near.every((line) => line.kind === "same")) continue;
    if (rows.length >= LINES_MAX) break;
    if (index > next) rows.push(h("div", "diff-gap", count(index - next, "unchanged line")));
    next = index + 1;
    const content = h(
      kind === "same" ? "span" : kind === "added" ? "ins" : "del",
      {},
      showText(text.replaceAll("\t", "  ")),
    );
    const margin = h(
      "span",
      "diff-margin",
      kind !== "removed" && number,
      { same: "  ", added: " +", removed: " −" }[kind],
    );
    rows.push(h("div", `diff-${kind}`, margin, content));
  }
  return h("div", "diff", rows, next < lines.length && h("div", "diff-gap", count(lines.length - next, "more line")));
}
