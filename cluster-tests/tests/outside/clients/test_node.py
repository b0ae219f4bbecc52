"""Node's own transport does what `fetch` does, and is seen by the tools that replace or observe `fetch`."""

import json
import os
import re
from pathlib import Path

import pytest
from faults import faulty
from servers import HOST

CHECKS = re.findall(r'^  async "(.*)"\(\)', (Path(__file__).parent / "drivers/transport.mjs").read_text(), re.MULTILINE)
DONE = {"status": 200, "headers": {"x-kvdb-applied": "yes", "x-kvdb-revision": "1"}, "body": "1"}


def node(installation, source):
    return installation.run("node", "--input-type=module", "--eval", source).splitlines()


def test_every_check_is_run(installation):
    assert installation.run("node", "transport.mjs").splitlines() == CHECKS


@pytest.mark.parametrize("transport", ["dispatcher", "fetch"])
@pytest.mark.parametrize("check", CHECKS)
def test_both_transports_agree(check, transport, installation):
    installation.run("node", "transport.mjs", check, transport)


# Each makes an increment of `n` return 7.
MOCKS = {
    "function": "globalThis.fetch = async () => reply();",
    "wrapper with the same name": """
        const original = fetch;
        globalThis.fetch = function fetch(url) { return url.startsWith(origin) ? reply() : original(url); };
        fetch.toString = () => original.toString();
    """,
    "node:test": '(await import("node:test")).mock.method(globalThis, "fetch", async () => reply());',
    "MockAgent": """
        const { MockAgent, setGlobalDispatcher } = require("undici");
        const agent = new MockAgent();
        agent.disableNetConnect();
        const request = { method: "PATCH", path: "/b/n", headers: { authorization: "Bearer k" } };
        agent.get(origin).intercept(request).reply(200, "7", { headers: { ...headers, "x-list": ["a", "b"] } });
        setGlobalDispatcher(agent);
    """,
    "interceptor": """
        const { getGlobalDispatcher, setGlobalDispatcher } = require("undici");
        const answer = (_, handler) => {
          const controller = { abort() {}, pause() {}, resume() {} };
          handler.onRequestStart(controller, {});
          handler.onResponseStart(controller, 200, headers, "OK");
          handler.onResponseData(controller, Buffer.from("7"));
          handler.onResponseEnd(controller, {});
        };
        setGlobalDispatcher(getGlobalDispatcher().compose(() => answer));
    """,
    "ProxyAgent": """
        const { ProxyAgent, setGlobalDispatcher } = require("undici");
        const proxy = require("node:http").createServer((_, response) => response.writeHead(200, headers).end("7"));
        proxy.on("connection", (socket) => socket.unref()).on("connect", (_, socket) => {
          socket.write("HTTP/1.1 200 OK\\r\\n\\r\\n");
          proxy.emit("connection", socket);
        });
        await require("node:events").once(proxy.listen(0, "127.0.0.1").unref(), "listening");
        setGlobalDispatcher(new ProxyAgent(`http://127.0.0.1:${proxy.address().port}`));
    """,
    "msw": """
        const handler = require("msw").http.patch(`${origin}/b/n`, reply);
        require("msw/node").setupServer(handler).listen({ onUnhandledFrame: "error" });
    """,
    "nock": 'require("nock").default(origin).patch("/b/n").reply(200, "7", headers);',
}


@pytest.mark.parametrize("moment", ["before the import", "after a call"])
@pytest.mark.parametrize("tool", MOCKS)
def test_a_mocked_call_reaches_no_server(tool, moment, installation):
    is_early = moment == "before the import"
    with faulty([DONE]) as (url, received):
        source = f"""
            import {{ createRequire }} from "node:module";
            const require = createRequire({json.dumps(f"{os.environ['KVDB_TOOLS']}/outside/")});
            const [origin, headers] = {json.dumps([url, DONE["headers"]])};
            const reply = async () => new Response("7", {{ headers }});
            {MOCKS[tool] if is_early else ""}
            const {{ Client }} = await import("kvdb");
            const bucket = new Client({{ urls: origin, key: "k", deadline: 5000 }}).bucket("b");
            {"" if is_early else f"await bucket.incr('n'); {MOCKS[tool]}"}
            console.log(await bucket.incr("n"));
        """
        assert node(installation, source) == ["7"]
        assert len(received) == (0 if is_early else 1)


def test_a_restored_fetch_is_bypassed_again(installation):
    with faulty([DONE]) as (url, received):
        source = f"""
            const bucket = new (await import("kvdb")).Client({{ urls: "{url}" }}).bucket("b");
            const original = fetch;
            for (globalThis.fetch of [(...all) => original(...all), original]) await bucket.incr("n");
        """
        node(installation, source)
        assert ["sec-fetch-mode" in request for request in received] == [True, False]


@pytest.mark.parametrize("options", ["--format=cjs --platform=node", "--format=esm --platform=neutral --minify"])
def test_a_bundle_for_node_keeps_the_transport(options, installation):
    with faulty([DONE]) as (url, received):
        source = f'import {{ Client }} from "kvdb"; new Client({{ urls: "{url}" }}).bucket("b").incr("n");'
        (installation.directory / "service.js").write_text(source)
        bundle = "bundle.cjs" if "cjs" in options else "bundle.mjs"
        installation.run("esbuild", "service.js", "--bundle", *options.split(), f"--outfile={bundle}")
        installation.run("node", bundle)
        assert ["sec-fetch-mode" in request for request in received] == [False]


def test_the_default_cas_include_those_of_the_environment(certificates, installation):
    with faulty([DONE], certificates=certificates) as (url, _):
        source = f"""
            const bucket = new (await import("kvdb")).Client({{ urls: "{url}" }}).bucket("b");
            console.log(await bucket.incr("n").catch((error) => `${{error.code}} ${{error.applied}}`));
        """
        command = ("node", "--input-type=module", "--eval", source)
        assert installation.run(*command) == "tls no\n"
        assert installation.run(*command, env={"NODE_EXTRA_CA_CERTS": str(certificates.ca)}) == "1\n"


def test_a_server_that_offers_http2_gets_http1(certificates, installation):
    source = f"""
        import {{ once }} from "node:events";
        import {{ readFileSync }} from "node:fs";
        import {{ createSecureServer }} from "node:http2";
        import {{ Client }} from "kvdb";
        const [cert, key] = ["{certificates.cert}", "{certificates.key}"].map((path) => readFileSync(path));
        const server = createSecureServer({{ cert, key, allowHTTP1: true }});
        server.on("request", ({{ httpVersion }}, response) => response.end(httpVersion));
        await once(server.listen(0, "{HOST}"), "listening");
        const client = new Client({{ urls: `https://{HOST}:${{server.address().port}}` }});
        console.log((await client.request({{ path: "/" }})).text());
        process.exit();
    """
    command = ("node", "--input-type=module", "--eval", source)
    assert installation.run(*command, env={"NODE_EXTRA_CA_CERTS": str(certificates.ca)}) == "1.1\n"


def test_a_status_of_407_is_a_result(installation):
    with faulty([DONE | {"status": 407}]) as (url, _):
        source = f"""
            const bucket = new (await import("kvdb")).Client({{ urls: "{url}", deadline: 2000 }}).bucket("b");
            console.log((await bucket.run("s")).status);
        """
        assert node(installation, source) == ["407"]
