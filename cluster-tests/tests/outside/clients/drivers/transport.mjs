// Checks of Node's transport against servers of their own. usage: transport.mjs CHECK dispatcher|fetch
// Both transports must pass, so `fetch` is the reference for what the dispatcher's has to do itself.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import zlib from "node:zlib";
import { Client } from "kvdb";

const [check, transport] = process.argv.slice(2);
const KVDB = { "x-kvdb-revision": "1", "x-kvdb-applied": "yes" };
const GET = { path: "/" };
const TEXT = "0123456789".repeat(50_000);

/** Returns a client of the server. Only the client's connections keep the process running. */
async function connect(server, options) {
  server.on("connection", (socket) => socket.unref().on("error", () => {}));
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const urls = `http://127.0.0.1:${server.address().port}`;
  return new Client({ urls, fetch: transport === "fetch" ? fetch : undefined, ...options });
}

const serve = (handler, options) => connect(http.createServer({ keepAliveTimeout: 600_000 }, handler), options);

const CHECKS = {
  async "the expected transport is used"() {
    const client = await serve((request, response) => response.end(request.headers["sec-fetch-mode"]));
    assert.equal((await client.request(GET)).text(), transport === "fetch" ? "cors" : "");
  },

  async "request headers"() {
    const headers = { Host: "other", "X-A": "client", "x-b": " \tb\xa0 ", "x-n": 7 };
    const client = await serve((request, response) => response.end(JSON.stringify(request.headers)), { headers });
    const seen = (await client.request({ ...GET, headers: { "x-a": "call" } })).json();
    assert.deepEqual([seen["x-a"], seen["x-b"], seen["x-n"], seen["user-agent"]], ["call", "b\xa0", "7", "node"]);
    assert.match(seen.host, /^127/);
    assert.match(seen["accept-encoding"], /gzip/);
    const ranged = await client.request({ ...GET, headers: { range: "bytes=1-" } });
    assert.equal(ranged.json()["accept-encoding"], "identity");
  },

  async "paths are encoded as in a URL"() {
    const client = await serve((request, response) => response.end(request.url));
    assert.equal((await client.request({ path: "/a/../é b?c=d e#f" })).text(), "/%C3%A9%20b?c=d%20e");
  },

  async "response headers and bodies"() {
    const client = await serve((_, response) => {
      response.writeEarlyHints({ link: "</a>; rel=preload" });
      response.writeHead(200, ["Set-Cookie", "a=1", "Set-Cookie", "b=2", "X-A", "1", "x-a", "\xe9"]);
      response.end(Buffer.from("ab"));
    });
    const { status, headers, body } = await client.request(GET);
    assert.ok(headers instanceof Headers);
    assert.deepEqual([status, headers.getSetCookie(), headers.get("X-a")], [200, ["a=1", "b=2"], "1, \xe9"]);
    // Not a `Buffer`, and no view of the connection's memory.
    assert.deepEqual([body, body.buffer.byteLength], [new Uint8Array([97, 98]), 2]);
  },

  async "compressed bodies"() {
    const gzipped = zlib.gzipSync(TEXT);
    const bodies = [
      ["gzip", gzipped],
      ["X-Gzip", gzipped],
      ["deflate", zlib.deflateSync(TEXT)],
      ["deflate", zlib.deflateRawSync(TEXT)],
      ["br", zlib.brotliCompressSync(TEXT)],
      ["zstd", zlib.zstdCompressSync(TEXT)],
      ["gzip, br", zlib.brotliCompressSync(gzipped)],
      ["identity", TEXT],
      ["unknown", TEXT],
    ];
    const client = await serve(({ url }, response) => {
      const [coding, body] = bodies[url.slice(1)];
      response.writeHead(200, { "content-encoding": coding }).write(body.slice(0, 9));
      setTimeout(() => response.end(body.slice(9)), 10);
    });
    for (const [n, [coding]] of bodies.entries()) {
      assert.ok((await client.request({ path: `/${n}` })).text() === TEXT, coding);
      assert.equal((await client.request({ method: "HEAD", path: `/${n}` })).text(), "");
    }
  },

  async "a compressed body that is damaged, cut off, stalled or too large"() {
    const [gzipped, zeros] = [zlib.gzipSync(TEXT), zlib.gzipSync(Buffer.alloc(1 << 20))];
    const cases = [
      ["connection", (response) => response.end("not gzip")],
      ["connection", (response) => response.write(gzipped.subarray(0, 99), () => response.destroy())],
      ["timeout", (response) => response.write(gzipped.subarray(0, 99)), { deadline: 1000 }],
      ["too_large", (response) => response.end(Buffer.concat(Array(257).fill(zeros))), { deadline: 60_000 }],
    ];
    for (const [code, write, options] of cases) {
      const handler = (_, response) => write(response.writeHead(200, { "content-encoding": "gzip" }));
      const client = await serve(handler, options);
      // Without an idempotency key, a write has one attempt.
      const call = client.request({ ...GET, method: "POST", idempotencyKey: null });
      await assert.rejects(call, { code, applied: "unknown" });
    }
  },

  async "a compressed stream is read as it arrives, and closed"() {
    let closed;
    const client = await serve((_, response) => {
      closed = once(response, "close");
      const gzip = zlib.createGzip({ flush: zlib.constants.Z_SYNC_FLUSH });
      gzip.pipe(response.writeHead(200, { ...KVDB, "content-encoding": "gzip" }));
      gzip.write('event: at\ndata: {"revision":4}\n\n');
    });
    const events = client.bucket("b").watch();
    assert.equal((await events.next()).value.revision, 4);
    await events.return();
    await held(closed);
  },

  async "a slow reader holds the server back, and misses nothing"() {
    const [count, padding] = [1000, `:${"x".repeat(64 << 10)}\n`];
    let sent = 0;
    const client = await serve(async (_, response) => {
      response.writeHead(200, KVDB);
      while (sent < count) {
        if (!response.write(`${padding}event: commit\ndata: {"revision":${++sent}}\n\n`)) await once(response, "drain");
      }
    });
    let seen = 0;
    for await (const { revision } of client.bucket("b").watch()) {
      assert.equal(revision, ++seen);
      if (seen === 1) assert.ok(await sleep(1000).then(() => sent < count / 2));
      if (seen === count) break;
    }
  },

  async "a body that ends with its connection"() {
    const answer = `HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n${TEXT}`;
    const client = await connect(net.createServer((socket) => socket.once("data", () => socket.end(answer))));
    for (let n = 0; n < 20; n++) assert.ok((await client.request(GET)).text() === TEXT);
  },

  async "a write that is aborted before it has a connection is never sent"() {
    const paths = [];
    const client = await serve(({ url }, response) => response.writeHead(200, KVDB).end(String(paths.push(url))));
    const stop = new AbortController();
    subscribe("undici:client:beforeConnect", () => queueMicrotask(() => stop.abort()));
    await assert.rejects(client.bucket("b").incr("aborted", 1, { signal: stop.signal }), { code: "aborted" });
    await sleep(200);
    await client.bucket("b").incr("sent");
    assert.deepEqual(paths, ["/b/sent"]);
  },

  async "an abort or a timeout closes the connection"() {
    for (const code of ["aborted", "timeout"]) {
      for (const hasHead of [false, true]) {
        const stop = new AbortController();
        let closed;
        const handler = (_, response) => {
          closed = once(response, "close");
          if (hasHead) response.writeHead(200, KVDB).write("1");
          if (code === "aborted") setTimeout(() => stop.abort(), 200);
        };
        const client = await serve(handler, { deadline: code === "timeout" ? 1000 : undefined });
        const call = client.bucket("b").incr("n", 1, { signal: stop.signal });
        await assert.rejects(call, { code, applied: hasHead ? "yes" : "unknown" });
        await held(closed);
      }
    }
  },

  async "connections are reused, traced, and let the process exit"() {
    const sockets = new Set();
    let traced = 0;
    subscribe("undici:request:create", () => traced++);
    const client = await serve(({ socket }, response) => response.end(String(sockets.add(socket).size)));
    for (let n = 0; n < 50; n++) await client.request(GET);
    assert.ok(sockets.size <= 2);
    assert.equal(traced, 50);
  },
};

/** Keeps the process running while a server waits for something. */
async function held(promise) {
  const timer = setTimeout(() => assert.fail("the connection stayed open"), 20_000);
  await promise;
  clearTimeout(timer);
}

if (check) {
  await CHECKS[check]();
  setTimeout(() => assert.fail("the process does not exit"), 3000).unref();
} else {
  console.log(Object.keys(CHECKS).join("\n"));
}
