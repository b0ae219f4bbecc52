// The console's token. It is kept per tab, and a new tab gets it from an open one. A cookie would go to every port of
// this host, and so to other users' servers; `localStorage` would outlive the tabs.

/** Only pages with this scheme, host and port, in this browser profile, can use the channel. */
const channel = new BroadcastChannel("token");
const REQUEST = "request";

export const storedToken = () => sessionStorage.getItem("token") ?? "";

/** Moves a token from the address to this tab's storage. False if the address has none. */
export function takeToken() {
  const token = /^#token=([\w-]*)/.exec(location.hash)?.[1];
  if (token === undefined) return false;
  sessionStorage.setItem("token", token);
  history.replaceState(null, "", "/");
  return true;
}

/** From now on, gives this tab's token to the tabs that request one. */
export function shareToken() {
  channel.addEventListener("message", ({ data }) => data === REQUEST && channel.postMessage({ token: storedToken() }));
}

/**
 * Asks the other tabs for a token, until the signal aborts. Each offer is verified, because a tab may be left from an
 * earlier run of the console.
 * @param {(token: string) => Promise<unknown>} verify Fails for a token that is not valid.
 * @param {() => unknown} onStored
 * @param {AbortSignal} signal
 */
export function requestToken(verify, onStored, signal) {
  const tried = new Set([storedToken()]);
  /** @param {MessageEvent} event */
  async function onOffer({ data }) {
    const token = data?.token;
    if (typeof token !== "string" || tried.has(token)) return;
    tried.add(token);
    try {
      await verify(token);
    } catch {
      return;
    }
    if (signal.aborted) return;
    sessionStorage.setItem("token", token);
    onStored();
  }
  channel.addEventListener("message", onOffer, { signal });
  channel.postMessage(REQUEST);
}
