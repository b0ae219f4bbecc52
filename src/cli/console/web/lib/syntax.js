// Splits source into tokens for highlighting. The name of a pattern's group is the token's kind.

/** @typedef {{kind: string, start: number, end: number}} Token */

const KEYWORDS = "and break continue do else elseif end for function if in local not or repeat return then until while";

const PATTERNS = {
  lua: [
    /(?<comment>--\[(?<c>=*)\[[^]*?(?:\]\k<c>\]|$)|--[^\n]*)/,
    /(?<string>\[(?<s>=*)\[[^]*?(?:\]\k<s>\]|$)|(?<q>["'`])(?:\\[^]|(?!\k<q>)[^\\\n])*\k<q>?)/,
    /(?<literal>\b(?:nil|true|false|\d\w*(?:\.\d\w*)?)\b)/,
    new RegExp(`(?<keyword>\\b(?:${KEYWORDS.replaceAll(" ", "|")})\\b)`),
    /(?<name>\bkvdb\b(?:\.\w+)*)/,
  ],
  json: [
    /(?<name>"[^"\\\n]*(?:\\.[^"\\\n]*)*"(?=:))/,
    /(?<string>"[^"\\\n]*(?:\\.[^"\\\n]*)*"?)/,
    /(?<literal>-?\d[\d.eE+-]*|true|false|null)/,
  ],
};
const KINDS = ["comment", "string", "literal", "keyword", "name"];

/** @typedef {keyof typeof PATTERNS} Language */

/**
 * Returns the tokens that overlap a range of the text, cut to it.
 * @param {Language} language
 * @param {string} text
 * @param {number} start The start of a line.
 * @param {number} end
 * @returns {Token[]}
 */
export function tokensIn(language, text, start, end) {
  const pattern = new RegExp(PATTERNS[language].map((part) => part.source).join("|"), "g");
  // Only Lua has tokens that span lines.
  pattern.lastIndex = language === "lua" ? 0 : start;
  const tokens = [];
  for (const match of text.slice(0, end).matchAll(pattern)) {
    const last = match.index + match[0].length;
    const kind = last > start && KINDS.find((name) => match.groups?.[name]);
    if (kind) tokens.push({ kind, start: Math.max(match.index, start), end: last });
  }
  return tokens;
}
