// Formats and parses figures.

/** @type {Record<string, number>} */
const SECONDS = { d: 86_400, h: 3600, m: 60, s: 1 };

/** @param {number} value */
export const number = (value) => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 2 : 0 });

/** @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds > 0 && seconds < 1) return `${number(seconds * 1000)} ms`;
  if (seconds < 120) return `${number(seconds)} s`;
  if (seconds < 2 * SECONDS.h) return `${Math.round(seconds / 60)} min`;
  return seconds < 2 * SECONDS.d
    ? `${Math.round(seconds / SECONDS.h)} h`
    : count(Math.round(seconds / SECONDS.d), "day");
}

/** The local time zone at that time, as `UTC+5:30`. @param {number} unixMs */
export function zone(unixMs) {
  const local = new Date(unixMs).toLocaleString("en", { timeZoneName: "shortOffset" });
  return local.replace(/.*GMT(\+0$)?/, "UTC");
}

/** Local time as `2030-01-31 23:59:59 UTC+1`. @param {number} unixMs */
export const dateTime = (unixMs) => `${new Date(unixMs).toLocaleString("sv")} ${zone(unixMs)}`;

/** @param {number} unixMs */
export const clockTime = (unixMs) => new Date(unixMs).toLocaleTimeString("sv");

/** Parses `90`, `0.5`, `30m` or `7d` into seconds. @param {string} text */
export function parseDuration(text) {
  const match = /^(\d{1,10}(?:\.\d{1,3})?) *([smhd]?)$/.exec(text.trim());
  if (!match) throw new Error(`“${text}” is not a duration. Enter seconds, or a number with m, h or d, such as 30m.`);
  return (Math.round(Number(match[1]) * 1000) * SECONDS[match[2] || "s"]) / 1000;
}

/** Quotes a word for a POSIX shell. @param {string} word */
export const shellWord = (word) => (/^[\w.,:/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
