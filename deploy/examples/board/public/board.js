/** @typedef {{id: number, author: string, text: string, time: number}} Note */

const ATTEMPTS_MAX = 20;
const RETRY_MS = 500;

/** The list items by key. @type {Map<string, Element>} */
const items = new Map();
/** @type {EventSource | undefined} */
let stream;
let user = "";

/** @param {string} selector @param {ParentNode} parent @returns {HTMLElement} */
function find(selector, parent = document) {
  return /** @type {HTMLElement} */ (parent.querySelector(selector));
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
    if (response && response.status < 502) return response;
    await new Promise((resume) => setTimeout(resume, RETRY_MS));
  }
  return Response.json({ error: "The server does not respond. Reload the page." }, { status: 503 });
}

/** Shows the error of a response, if it has one. @param {Response} response @returns {Promise<boolean>} */
async function succeeded(response) {
  const { error } = response.ok ? { error: "" } : await response.json().catch(() => ({}));
  find("#error").textContent = typeof error === "string" ? error : `The request failed with status ${response.status}.`;
  return response.ok;
}

/** @param {string} key @param {Note} note */
function showNote(key, note) {
  const item = document.importNode(find("li", /** @type {HTMLTemplateElement} */ (find("#note")).content), true);
  find("p", item).textContent = note.text;
  find("strong", item).textContent = note.author;
  find("time", item).textContent = new Date(note.time).toLocaleTimeString([], { timeStyle: "short" });
  find("button", item).hidden = note.author !== user;
  find("button", item).onclick = async () => succeeded(await request("DELETE", `notes/${note.id}`));
  removeNote(key);
  items.set(key, item);
  find("#notes").prepend(item);
}

/** @param {string} key */
function removeNote(key) {
  items.get(key)?.remove();
  items.delete(key);
}

/** @param {boolean} live */
function showStatus(live) {
  find("#status").textContent = live ? "Live" : "Connecting…";
  find("#status").classList.toggle("live", live);
}

/** @returns {EventSource} */
function follow() {
  const events = new EventSource("api/live");
  showStatus(false);
  events.onopen = () => showStatus(true);
  events.onerror = () => {
    showStatus(false);
    // The browser reconnects by itself, except after an error status.
    if (events.readyState === EventSource.CLOSED) setTimeout(refresh, RETRY_MS);
  };
  events.addEventListener("reset", () => [...items.keys()].forEach(removeNote));
  events.addEventListener("delete", ({ data }) => removeNote(JSON.parse(data).key));
  events.addEventListener("set", ({ data }) => {
    const { key, value } = JSON.parse(data);
    showNote(key, JSON.parse(value));
  });
  return events;
}

/** Shows the board or the login, as the session allows. */
async function refresh() {
  const response = await request("GET", "me");
  if (response.status !== 401 && !(await succeeded(response))) return;
  user = response.ok ? (await response.json()).name : "";
  find("#name").textContent = user;
  find("#login").hidden = response.ok;
  find("#board").hidden = find("#account").hidden = !response.ok;
  stream?.close();
  stream = response.ok ? follow() : undefined;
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
