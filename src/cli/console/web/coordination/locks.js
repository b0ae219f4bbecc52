// The section Locks.

import { duration, number } from "../lib/format.js";
import { empty } from "../ui/feedback.js";
import { badge, card, muted, remark, table } from "../ui/layout.js";
import { code, showText } from "../ui/text.js";
import { PAGE, livePages, namedSection, pathOf } from "./names.js";

/** @import { Bucket } from "../api.js" */
/** @import { Line, Place } from "../types.js" */
/** @import { Kind } from "./names.js" */

/** @param {Place} place */
const client = (place) => (place.client ? code(place.client) : muted("unnamed"));

/** @param {Place} place */
const expiry = (place) => duration(Math.ceil(place.expires_in));

/** @type {Kind<Line>} */
const LOCKS = {
  id: "locks",
  title: "Locks",
  none: () => empty("flag", "No locks here", "A lock is listed while it is held."),
  read: readLine,
  columns: {
    Holder: ({ places: [holder] }) => (holder ? client(holder) : muted("free")),
    Value: ({ places: [holder] }) => holder && showText(holder.value),
    "Expires in": ({ places: [holder] }) => holder && expiry(holder),
    Waiting: ({ places, cursor }) => number(places.slice(1).length) + (cursor ? " or more" : ""),
  },
  page: lockPage,
};

/** @param {Bucket} bucket @param {AbortSignal} signal */
export const locksSection = (bucket, signal) => namedSection(LOCKS, bucket, signal);

/** @param {Bucket} bucket @param {string} name @param {AbortSignal} signal @param {string} [cursor] */
async function readLine(bucket, name, signal, cursor) {
  const path = `${pathOf(bucket, "locks", name)}/line`;
  // A page can end among expired places, which does not mean that the lock is free.
  for (;;) {
    const line = /** @type {Line} */ ((await bucket.call({ path, query: { cursor, limit: PAGE }, signal })).json());
    if (line.places.length > 0 || !line.cursor) return line;
    cursor = line.cursor;
  }
}

/** @param {Bucket} bucket @param {string} name @param {AbortSignal} signal */
function lockPage(bucket, name, signal) {
  const none = remark();
  none.hidden = true;
  const places = table({
    State: (/** @type {Place & {holds: boolean}} */ { holds }) => (holds ? badge("holds", "good") : badge("waits")),
    Client: client,
    Value: ({ value }) => showText(value),
    Token: ({ token }) => token,
    "Expires in": expiry,
  });
  const list = livePages(signal, async (cursor, round) => {
    const line = await readLine(bucket, name, round, cursor);
    places.update(line.places.map((place, at) => ({ ...place, holds: !cursor && at === 0 })));
    none.textContent = cursor ? "The line ends before this page." : "The lock is free.";
    none.hidden = line.places.length > 0;
    return line.cursor;
  });
  return [card("Line", null, places.element, none, list.elements)];
}
