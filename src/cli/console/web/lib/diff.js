// Compares lists of lines.

/** @typedef {{kind: "same" | "removed" | "added", text: string}} DiffLine */

/** Above this size of the table, the differing middle counts as replaced entirely. */
const CELLS_MAX = 4_000_000;

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {DiffLine[]}
 */
export function diff(before, after) {
  const shorter = Math.min(before.length, after.length);
  let head = 0;
  let tail = 0;
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return mark("same", before.slice(0, head)).concat(
    align(before.slice(head, before.length - tail), after.slice(head, after.length - tail)),
    mark("same", before.slice(before.length - tail)),
  );
}

/** @param {DiffLine["kind"]} kind @param {string[]} lines */
const mark = (kind, lines) => lines.map((text) => ({ kind, text }));

/** Aligns by the longest common subsequence. @param {string[]} before @param {string[]} after */
function align(before, after) {
  if (before.length * after.length > CELLS_MAX) return mark("removed", before).concat(mark("added", after));
  const width = after.length + 1;
  const common = new Uint16Array((before.length + 1) * width);
  for (let i = before.length - 1; i >= 0; i--) {
    for (let j = after.length - 1; j >= 0; j--) {
      const at = i * width + j;
      common[at] = before[i] === after[j] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
    }
  }
  /** @type {DiffLine[]} */
  const lines = [];
  let [i, j] = [0, 0];
  while (i < before.length && j < after.length) {
    if (before[i] === after[j]) {
      lines.push({ kind: "same", text: before[i++] });
      j++;
    } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) {
      lines.push({ kind: "removed", text: before[i++] });
    } else {
      lines.push({ kind: "added", text: after[j++] });
    }
  }
  return lines.concat(mark("removed", before.slice(i)), mark("added", after.slice(j)));
}
