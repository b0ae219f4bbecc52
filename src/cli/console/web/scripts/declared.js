// Describes what app.toml declares about a script: who may call it, and which changes run it.

import { h } from "../lib/dom.js";
import { notice } from "../ui/feedback.js";
import { code } from "../ui/text.js";
import { modeInWords } from "./mode.js";

/** @import { App, Callable, Callers, Trigger } from "../types.js" */

/** The stored mode of a script with `tokens` says "caller", but it runs as the owner. @param {Callable} callable */
export function showCallable({ tokens, ...mode }) {
  if (!tokens) return modeInWords(mode);
  const names = tokens.map((name, index) => [index ? ", " : " and tokens named ", code(name)]);
  return h("span", {}, modeInWords({ ...mode, run_as: "owner" }), ", only for the owner", ...names);
}

/** Empty for a script that is not listed yet. @param {Callers} script */
export function callersInWords({ callers, tokens = [] }) {
  if (!callers) return "";
  if (callers === "anyone") return "Anyone may call it";
  if (tokens.length === 0) return "Only the owner may call it";
  return `The owner and tokens named ${tokens.join(", ")} may call it`;
}

/** @param {Trigger} trigger */
export const showEvents = ({ on, prefix }) => h("span", {}, `on ${on.join(", ")} under `, code(prefix));

/** @param {App | null} app @param {string} name */
export const declarationsOf = (app, name) => ({
  callable: app?.config.callable?.[name],
  triggers: Object.entries(app?.config.triggers ?? {}).filter(([, { script }]) => script === name),
});

/** @param {ReturnType<typeof declarationsOf>} declarations */
export function declarationNotice({ callable, triggers }) {
  if (callable?.tokens) return notice("info", ["It ", showCallable(callable), "."]);
  const lines = triggers.map(([name, trigger]) =>
    h("p", {}, "Trigger ", code(name), " runs this script ", showEvents(trigger), "."),
  );
  const advice = "To try its saved version, start a dry run of another script that changes such a key.";
  return lines.length > 0 && notice("info", [...lines, advice]);
}
