// A script's mode: whose permissions it has, and whether it may write.

import { h } from "../lib/dom.js";
import { diffView } from "../ui/diff-view.js";
import { notice } from "../ui/feedback.js";

/** @import { Mode } from "../types.js" */

/** @param {Mode} mode */
export const modeInWords = ({ readonly, run_as }) => `runs as ${run_as}${readonly ? ", read-only" : ""}`;

/** @param {Mode} a @param {Mode} b */
export const hasSameMode = (a, b) => a.readonly === b.readonly && a.run_as === b.run_as;

/**
 * Everything that changes if one version replaces another.
 * @param {(Mode & {source: string}) | undefined} before
 * @param {Mode & {source: string}} after
 */
export function scriptChanges(before, after) {
  const mode =
    before && !hasSameMode(before, after)
      ? notice("warning", `The mode changes from “${modeInWords(before)}” to “${modeInWords(after)}”.`)
      : h("p", "hint", `Mode: ${modeInWords(after)}`);
  return h("div", "stack tight", mode, diffView(before?.source ?? "", after.source));
}
