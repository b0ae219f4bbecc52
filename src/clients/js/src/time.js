import { KvdbError } from "./errors.js";

/** Returns a function that gives the seconds for which a caller still waits. */
export function patience(wait = Infinity) {
  if (typeof wait !== "number" || !(wait >= 0)) throw new KvdbError("invalid", "`wait` is seconds from 0, or Infinity");
  const end = performance.now() + wait * 1000;
  return () => Math.max(0, Math.round(end - performance.now()) / 1000);
}

/** Uses both clocks: the monotonic one stops while the machine sleeps, and the other can be set back. */
export function stopwatch() {
  const [monotonic, wall] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

/** `setTimeout` turns a longer time into 1 ms. */
const TIMER_MAX_MS = 2 ** 31 - 1;

/**
 * Like `setTimeout`, for a time that a caller has chosen, which may be infinite.
 * @param {() => void} callback
 * @param {number} time
 */
export function startTimer(callback, time) {
  return setTimeout(callback, Math.min(time, TIMER_MAX_MS));
}

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const ABORT_CALLBACKS = new WeakMap();

/** @this {AbortSignal} */
function dispatchAbort() {
  for (const callback of ABORT_CALLBACKS.get(this) ?? []) callback();
}

/**
 * Returns a function that ends the subscription. All calls share one listener, because Node warns above ten.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} callback
 * @returns {() => void}
 */
export function onAbort(signal, callback) {
  if (!signal) return () => {};
  const callbacks = ABORT_CALLBACKS.get(signal) ?? new Set();
  ABORT_CALLBACKS.set(signal, callbacks.add(callback));
  signal.addEventListener("abort", dispatchAbort);
  return () => {
    if (callbacks.delete(callback) && callbacks.size === 0) signal.removeEventListener("abort", dispatchAbort);
  };
}

/**
 * Ends early if the signal aborts.
 * @param {number} time
 * @param {AbortSignal} [signal]
 */
export function sleep(time, signal) {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      unsubscribe();
      resolve(undefined);
    };
    const timer = startTimer(wake, time);
    const unsubscribe = onAbort(signal, wake);
  });
}

/** Milliseconds for which iterators may keep the event loop. */
const TURN_MAX = 10;
/** After its turn, an iterator waits for overdue renewals for at most these milliseconds, in steps of `RENEWAL_NAP`. */
const RENEWAL_WAIT_MAX = 500;
const RENEWAL_NAP = 5;
let turnBegan = 0;

/** @type {Set<{isOverdue: boolean}>} These leases are being renewed. */
export const KEEPERS = new Set();

/** Lets timers and I/O run now and then. A loop over buffered items otherwise stops them, and leases are not renewed. */
export async function shareEventLoop() {
  const turn = performance.now() - turnBegan;
  if (turn < TURN_MAX || !globalThis.MessageChannel) return;
  // A timer would do, but browsers delay those of a background tab by a second or more.
  const { port1, port2 } = new MessageChannel();
  await new Promise((resolve) => {
    port1.onmessage = resolve;
    port2.postMessage(null);
  });
  port1.close();
  // A renewal needs several iterations of the loop. Naps are counted, as other tasks could use up a deadline.
  let naps = Math.floor(Math.min(turn, RENEWAL_WAIT_MAX) / RENEWAL_NAP);
  while (naps-- > 0 && [...KEEPERS].some((keeper) => keeper.isOverdue)) await sleep(RENEWAL_NAP);
  turnBegan = performance.now();
}
