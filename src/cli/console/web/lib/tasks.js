// Background work that ends with an AbortSignal, and rests while the tab is hidden.

/**
 * Resolves after the delay, or as soon as the signal aborts.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(wake, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", wake);
    function wake() {
      clearTimeout(timer);
      signal.removeEventListener("abort", wake);
      resolve();
    }
  });
}

/**
 * Runs `task` again and again, at most once in each interval. The task's own signal also aborts when the tab is hidden,
 * which leaves its stream to the tabs that are visible.
 * @param {number} intervalMs
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => Promise<void>} task
 * @param {(error: unknown) => void} onError
 */
export async function repeat(intervalMs, signal, task, onError) {
  while (!signal.aborted) {
    const start = performance.now();
    const round = new AbortController();
    const end = () => round.abort();
    signal.addEventListener("abort", end, { signal: round.signal });
    document.addEventListener("visibilitychange", end, { signal: round.signal });
    if (!document.hidden) await task(round.signal).catch((error) => round.signal.aborted || onError(error));
    // Even a slow task leaves a pause.
    await sleep(Math.max(start + intervalMs - performance.now(), intervalMs / 10), round.signal);
    end();
  }
}

/** Returns a source of signals, each of which aborts the one before. @param {AbortSignal} parent */
export function successive(parent) {
  let current = new AbortController();
  parent.addEventListener("abort", () => current.abort());
  return () => {
    current.abort();
    current = new AbortController();
    return parent.aborted ? parent : current.signal;
  };
}
