// The section App: what `kvdb push` deployed.

import { adminCall, keys } from "../api.js";
import { withLiveUrls } from "../cluster/urls.js";
import { fromArray } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { dateTime, shellWord, size } from "../lib/format.js";
import { bucketLink } from "../router.js";
import { showCallable, showEvents } from "../scripts/declared.js";
import { readApp } from "../scripts/store.js";
import { copyable } from "../ui/controls.js";
import { inform } from "../ui/dialog.js";
import { empty, load } from "../ui/feedback.js";
import { card, facts, muted, pagedTable, remark } from "../ui/layout.js";
import { code, showBody, showMessage, showText } from "../ui/text.js";
import { repetition } from "./jobs.js";
import { requestCard } from "./request.js";

/** @import { Bucket } from "../api.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { App } from "../types.js" */

const NO_HOST = "An app that uses cookies, storage or absolute paths needs a bound host.";

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function appSection(bucket, signal) {
  const content = load(h("div", "stack"), signal, async () => {
    const app = await readApp(bucket, signal);
    const byPath = withLiveUrls(signal, ([url]) => appLink(`${url}/~${bucket.name}/`));
    const address = h("div", {}, byPath, h("div", "hint", NO_HOST));
    const byHost = (/** @type {string[]} */ own) =>
      withLiveUrls(signal, ([url]) => each(own, (host) => appLink(hostUrl(host, url))));
    const hosts = hostsCard(bucket, signal, (own) => own.length > 0 && fill(address, byHost(own)));
    const secrets = bucket.may("deploy") && secretsCard(bucket, signal);
    if (app) {
      const files = filesCard(bucket, app, signal);
      return h(
        "div",
        "columns",
        h("div", "stack", configurationCard(bucket, app, address), files, hosts, secrets),
        h("div", "stack", requestCard(bucket, app)),
      );
    }
    const advice = "An app is a folder of scripts and static files. It needs a bucket with a secret key, in KVDB_KEY.";
    const command = withLiveUrls(signal, (urls) =>
      copyable("In the app's folder", `kvdb push ${bucket.name} --url ${shellWord(urls.join(","))}`),
    );
    return [h("div", "card", empty("grid", "No app is pushed", advice, command)), h("div", "columns", hosts, secrets)];
  });
  return { element: h("div", "page", content) };
}

/** @template T @param {T[] | undefined} items @param {(item: T) => Child} show */
const each = (items, show) => (items?.length ? items.map((item) => h("div", {}, show(item))) : undefined);

/** @param {string} url @param {Child} [label] */
const appLink = (url, label = url) => h("a", { href: url, target: "_blank", rel: "noreferrer" }, label);

/** A bound host has the scheme and port of the cluster's URL. @param {string} host @param {string} url */
function hostUrl(host, url) {
  const { protocol, port } = new URL(url);
  return `${protocol}//${host}${port && `:${port}`}/`;
}

/** @param {Bucket} bucket @param {App} app @param {HTMLElement} address */
function configurationCard(bucket, { version, time, message, config }, address) {
  const script = (/** @type {string} */ name) => h("a", { href: bucketLink(bucket.name, "scripts", name) }, code(name));
  return card(
    "Configuration",
    null,
    h(
      "div",
      "pad",
      facts({
        Address: address,
        Pushed: `Version ${version}, ${dateTime(time)}`,
        Message: message && showText(message),
        "Main script": config.main ? script(config.main) : muted("None: only files are served"),
        Fallback: config.fallback && code(config.fallback),
        Immutable: each(config.immutable, code),
        "GET may write": each(config.get_writes, code),
        Origins: each(config.origins, code),
        Callable: each(Object.entries(config.callable ?? {}), ([name, mode]) => [
          code(name),
          muted(" ", showCallable(mode)),
        ]),
        Triggers: each(Object.entries(config.triggers ?? {}), ([name, trigger]) => [
          code(name),
          muted(" runs "),
          script(trigger.script),
          muted(" ", showEvents(trigger)),
        ]),
        "Repeating jobs": each(Object.entries(config.jobs ?? {}), ([name, job]) => [
          code(name),
          muted(" runs "),
          code(job.script ?? ""),
          muted(" ", showText(repetition(job))),
        ]),
        Endpoints: each(Object.entries(config.endpoints ?? {}), ([name, { url }]) => [
          code(name),
          " ",
          muted(showText(url)),
        ]),
      }),
    ),
  );
}

/** @param {Bucket} bucket @param {App} app @param {AbortSignal} signal */
function filesCard(bucket, app, signal) {
  const files = Object.entries(app.files);
  if (files.length === 0) return card("Files", null, remark(showMessage("None. A push takes them from `public/`.")));
  /** @param {string} name */
  function showFile(name) {
    const path = bucket.route(`app/files/${name.split("/").map(encodeURIComponent).join("/")}`);
    const read = async () => showBody(fromArray((await bucket.call({ path, signal })).body));
    return inform("File", code(name), load(h("div"), signal, read));
  }
  return card(
    "Files",
    null,
    pagedTable(
      {
        Path: ([path]) => h("button", { type: "button", class: "link", onclick: () => showFile(path) }, code(path)),
        Type: ([, file]) => showText(file.type.split(";")[0]),
        Size: ([, file]) => size(file.bytes),
      },
      files,
    ),
  );
}

/** @param {HTMLElement[]} names @param {string} label @param {string} command */
const namesWithCommand = (names, label, command) =>
  h("div", "pad stack", h("div", "row names", names.length ? names : muted("None")), copyable(label, command));

/** @param {Bucket} bucket @param {AbortSignal} signal @param {(hosts: string[]) => unknown} onLoad */
function hostsCard(bucket, signal, onLoad) {
  return card(
    "Hosts",
    null,
    load(h("div"), signal, async () => {
      if (!keys.admin)
        return remark("Listing hosts needs the admin key. Enter it under ", h("a", { href: "#/" }, "Buckets"), ".");
      const response = await adminCall({ path: "/-/hosts", signal });
      const hosts = /** @type {{host: string, bucket?: string}[]} */ (response.json());
      const own = hosts.filter((host) => host.bucket === bucket.name).map(({ host }) => host);
      onLoad(own);
      return withLiveUrls(signal, ([url]) => {
        const links = own.map((host) => appLink(hostUrl(host, url), code(host)));
        return namesWithCommand(links, "Bind a host", `kvdb host add HOST ${bucket.name}`);
      });
    }),
  );
}

/** @param {Bucket} bucket @param {AbortSignal} signal */
function secretsCard(bucket, signal) {
  return card(
    "Secrets",
    h("span", "hint", "Values cannot be read"),
    load(h("div"), signal, async () => {
      const names = /** @type {string[]} */ (await bucket.get(bucket.route("secrets/"), signal));
      return namesWithCommand(names.map(code), "Set a secret", `kvdb secret set ${bucket.name} NAME`);
    }),
  );
}
