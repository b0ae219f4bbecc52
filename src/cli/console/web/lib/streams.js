// Limits the streams of all tabs together. Over HTTP/1.1 a browser opens six connections to a host, and each stream
// occupies one, so six streams would block every other request, even that of a new tab.

const STREAMS_MAX = 2;

/**
 * Runs a task that holds a stream, or returns false at once if the limit is reached. The browser releases the lock of
 * a tab that closes or crashes.
 * @param {() => Promise<void>} task
 */
export async function tryStream(task) {
  /** @param {Lock | null} lock */
  const run = async (lock) => lock !== null && task().then(() => true);
  for (let slot = 0; slot < STREAMS_MAX; slot++) {
    if (await navigator.locks.request(`stream-${slot}`, { ifAvailable: true }, run)) return true;
  }
  return false;
}
