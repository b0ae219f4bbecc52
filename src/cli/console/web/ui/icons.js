import { svg } from "../lib/dom.js";

const PATHS = {
  alert: "M8 2 1.5 13.5h13zM8 6.5v3M8 11.5v.01",
  bucket: "M2.5 4c0-2.7 11-2.7 11 0s-11 2.7-11 0v8c0 2.7 11 2.7 11 0V4M2.5 8c0 2.7 11 2.7 11 0",
  chevron: "m6 4 4 4-4 4",
  clock: "M8 2a6 6 0 1 0 .01 0M8 5v3l2 1.5",
  cluster: "M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.01M5 11.25h.01",
  code: "m5 4.5-3.5 3.5 3.5 3.5M11 4.5l3.5 3.5-3.5 3.5M9 3 7 13",
  copy: "M5.5 5.5h8v8h-8zM10.5 3.5v-1h-8v8h1",
  download: "M8 2.5v8M5 7.5l3 3 3-3M3 13.5h10",
  file: "M3.5 2h6l3 3v9h-9zM9 2v3.5h3.5",
  flag: "M3.5 14V2.5h9l-2 3 2 3h-9",
  grid: "M2.5 2.5h4v4h-4zM9.5 2.5h4v4h-4zM2.5 9.5h4v4h-4zM9.5 9.5h4v4h-4z",
  inbox: "M2 9l2-6h8l2 6v4H2zM2 9h3.5l1 1.5h3l1-1.5H14",
  info: "M8 2a6 6 0 1 0 .01 0M8 7.5V11M8 5.2v.01",
  lines: "M2.5 4h11M2.5 8h11M2.5 12h7",
  lock: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2",
  more: "M3.5 8h.01M8 8h.01M12.5 8h.01",
  play: "M5 3v10l8-5z",
  plus: "M8 3v10M3 8h10",
  pulse: "M1.5 8h3l2-5 3 10 2-5h3",
  table: "M2 3h12v10H2zM2 6.5h12M6 3v10",
  theme: "M13.5 9.5a5.7 5.7 0 1 1-7-7 5.2 5.2 0 0 0 7 7",
  trash: "M2.5 4.5h11M6 4.5v-2h4v2M4 4.5l.5 9h7l.5-9",
  upload: "M8 10.5v-8M5 5.5l3-3 3 3M3 13.5h10",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export const icon = (name) =>
  svg(
    "svg",
    { class: `icon icon-${name}`, viewBox: "0 0 16 16", "aria-hidden": true },
    svg("path", { d: PATHS[name] }),
  );
