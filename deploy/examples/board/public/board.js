/** @typedef {{id: number, author: string, text: string, time: number}} Note */

const ATTEMPTS_MAX = 20;
const RETRY_MS = 500;

/** Closes the current stream. */
let unfollow = () => {};
let user = "";

/** @param {string} selector @param {ParentNode} parent @returns {HTMLElement} */
function find(selector, parent = document) {
  return /** @type {HTMLElement} */ (parent.querySelector(selector));
}

/**
 * Scripts can choose any status, so KVdb's headers decide. A proxy's error does not have them.
 * @param {Response} response
 */
function shouldRetry({ status, headers }) {
  const applied = headers.get("X-Kvdb-Applied");
  if (applied === "yes" || status < 502) return false;
  return applied !== "no" || headers.has("Retry-After");
}

/**
 * Sends a request, and retries it during a failover. The idempotency key keeps a write from being applied twice.
 * @param {string} method @param {string} path @param {FormData} [form] @returns {Promise<Response>}
 */
async function request(method, path, form) {
  const body = form && new URLSearchParams([...form].map(([name, value]) => [name, String(value)]));
  const headers = { "Idempotency-Key": crypto.randomUUID(), "X-Kvdb-Idempotency-Ttl": "600" };
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const response = await fetch(`api/${path}`, { method, headers, body }).catch(() => undefined);
    if (response && !shouldRetry(response)) return response;
    await new Promise((resume) => setTimeout(resume, RETRY_MS));
  }
  return Response.json({ error: "The server does not respond. Reload the page." }, { status: 503 });
}

/** Shows the error of a response, if it has one. @param {Response} response @returns {Promise<boolean>} */
async function succeeded(response) {
  const text = response.status === 400 ? await response.text() : undefined; // from `kvdb.input`
  const { error = text } = response.ok ? { error: "" } : await response.json().catch(() => ({}));
  find("#error").textContent = typeof error === "string" ? error : `The request failed with status ${response.status}.`;
  return response.ok;
}

/** @param {Note} note @returns {Element} */
function createItem(note) {
  const item = document.importNode(find("li", /** @type {HTMLTemplateElement} */ (find("#note")).content), true);
  item.id = `note-${note.id}`;
  find("p", item).textContent = note.text;
  find("strong", item).textContent = note.author;
  find("time", item).textContent = new Date(note.time).toLocaleTimeString([], { timeStyle: "short" });
  find("button", item).hidden = note.author !== user;
  find("button", item).onclick = async () => succeeded(await request("DELETE", `notes/${note.id}`));
  return item;
}

/** Leaves the items that stay in place, so that they keep their focus and selection. @param {Note[]} notes */
function showNotes(notes) {
  const list = find("#notes");
  const items = notes.map((note) => document.getElementById(`note-${note.id}`) ?? createItem(note));
  for (const item of [...list.children]) if (!items.includes(item)) item.remove();
  items.forEach((item, at) => list.children[at] === item || list.insertBefore(item, list.children[at] ?? null));
}

/** @param {boolean} live */
function showStatus(live) {
  find("#status").textContent = live ? "Live" : "Connecting…";
  find("#status").classList.toggle("live", live);
}

/**
 * Follows a live query until it ends for any reason, and returns a function that closes it.
 * @param {string} path @param {(body: string) => void} onBody @param {() => void} onEnd @returns {() => void}
 */
function follow(path, onBody, onEnd) {
  // Over HTTP/1.1, all tabs share six connections, and each EventSource would hold one. WebSockets do not count.
  const requests = /** @type {PerformanceResourceTiming[]} */ (performance.getEntriesByType("resource"));
  const protocol = requests.find(({ name }) => name.endsWith("/api/me"))?.nextHopProtocol;
  const isSocket = protocol !== "h2" && protocol !== "h3";
  const url = new URL(path, location.href).href;
  const stream = isSocket ? new WebSocket(url.replace("http", "ws"), "kvdb.live") : new EventSource(url);
  const listening = new AbortController();
  const close = () => {
    listening.abort();
    stream.close();
  };
  const end = () => {
    close();
    onEnd();
  };
  stream.addEventListener(isSocket ? "close" : "error", end, { signal: listening.signal });
  stream.onmessage = (/** @type {MessageEvent} */ { data }) => {
    const message = isSocket ? JSON.parse(data) : { body: data };
    if ("body" in message && !message.end) onBody(message.body);
  };
  return close;
}

/** Shows the board or the login, as the session allows. */
async function refresh() {
  const response = await request("GET", "me");
  if (response.status !== 401 && !(await succeeded(response))) return reconnect();
  const name = response.ok ? (await response.json()).name : "";
  if (name !== user) showNotes([]);
  find("#name").textContent = user = name;
  find("#login").hidden = response.ok;
  find("#board").hidden = find("#account").hidden = !response.ok;
  unfollow();
  showStatus(false);
  if (!response.ok) return;
  const show = (/** @type {string} */ body) => {
    showNotes(JSON.parse(body));
    showStatus(true);
  };
  unfollow = follow("api/notes", show, reconnect);
}

/** A stream ends when its node stops, but also after a logout, so this checks the session first. */
function reconnect() {
  showStatus(false);
  setTimeout(refresh, RETRY_MS);
}

/** Posts a form. @param {SubmitEvent} event @param {string} path @returns {Promise<boolean>} */
async function submit(event, path) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  form.inert = true;
  const ok = await succeeded(await request("POST", path, new FormData(form)));
  form.inert = false;
  if (ok) form.reset();
  find("input", form).focus();
  return ok;
}

find("#compose").onsubmit = (event) => submit(event, "notes");
find("#login").onsubmit = async (event) => {
  if (await submit(event, event.submitter?.getAttribute("value") ?? "login")) await refresh();
};
find("#logout").onclick = async () => {
  if (await succeeded(await request("POST", "logout"))) await refresh();
};
// Under /~BUCKET/, a page is sandboxed and has no cookies.
if (origin === "null") find("#error").textContent = "This app needs a host of its own: see kvdb host add --help.";
else refresh();
