"""Runs a case of cases.json or rules.json.

A case has a new strict bucket whose secret key is `$key`, and these fields:

- `steps`: calls of the client with an `expect` or `error`, or plain `http` requests to the leader.
- `nodes`: the client's URLs. Each is "leader", "follower", "refused", "silent" or a list of actions for faults.py,
  which may have a number of `times`.
- `hidden`: more such servers, which the client is not told about. `$url0` is the first URL of both lists.
- `requests`: what each of the mock servers must have received, or null for anything.
- `client`, `cluster`, `scripts`, `runners`: options, a cluster of conftest.py, scripts to upload, and where it applies.
- `proxy`: also run it behind a proxy. `command`: also run it with the `kvdb` command.
- `tls`: the mocks among the `nodes` use TLS.

An expected object matches one with more fields. An unknown `$name` matches anything but null, and is remembered.
`{"$hex": …}` is bytes, `{"$int": …}` a 64-bit integer, `{"$repeat": [TEXT_OR_LIST, N]}` a repetition, and
`{"$match": …}` a regular expression. `{"$unset": 1}` is the version of a listed entry: undefined or None. A batch's
`last` is one more line, or "throw" for an input that fails there. A string also matches its UTF-8 bytes.
A step begins `after` some seconds, and takes `atLeast` and `atMost` as many. `only` limits it to some runners.
A step with `index` calls that index. In its values, `{"$null": 1}` is `NULL`, and `{"$float": …}` is a float.
A step with `queue` calls that queue. `lock` and `register` enter a block, which `as` may name, and return its `token`.
`held` asks its lease, `lost` waits for the loss, and `leave` ends the block, with an exception if `fails` is set.
"""

import json
import math
import re
import socket
import time
import uuid
from contextlib import ExitStack
from pathlib import Path

from faults import faulty
from servers import HOST, PORTS, wait_for

CASES = json.loads((Path(__file__).parent / "cases.json").read_text())
RULES = json.loads((Path(__file__).parent / "rules.json").read_text())
KEY = "s3cret-credential"
REFUSED = f"http://{HOST}:{next(PORTS)}"


def expand(value, variables):
    match value:
        case {"$repeat": [item, times]}:
            return expand(item, variables) * times
        case dict():
            return {name: expand(item, variables) for name, item in value.items()}
        case list():
            return [expand(item, variables) for item in value]
        case str() if value in variables:
            return variables[value]
        case str():
            return re.sub(r"\$\w+", lambda name: str(variables.get(name[0], name[0])), value)
    return value


def check(actual, expected, variables, path):
    match expected:
        case str() if re.fullmatch(r"\$\w+", expected):
            assert actual is not None, path
            assert variables.setdefault(expected, actual) == actual, path
        case str() if isinstance(actual, dict):
            assert actual == {"$hex": expected.encode().hex()}, path
        case {"$match": pattern}:
            assert re.search(pattern, actual), path
        case dict():
            assert isinstance(actual, dict), path
            for name, item in expected.items():
                check(actual.get(name), item, variables, f"{path}.{name}")
        case list():
            assert len(actual) == len(expected), f"{path}: {str(actual)[:2000]}"
            for n, item in enumerate(expected):
                check(actual[n], item, variables, f"{path}[{n}]")
        case _:
            assert (type(actual), actual) == (type(expected), expected), path


def create_bucket(http):
    name = uuid.uuid4().hex
    policy = {"id": name, "secret_key": KEY, "write_key": "writer", "read_key": "reader", "signing_key": "signer"}
    http.post("/", data=policy | {"strict": "true"}).raise_for_status()
    http.headers["authorization"] = f"Bearer {KEY}"
    return name


def request(http, step):
    """Returns the text of the response. With `until`, writes until the request has that status."""
    method, path = step["http"].split()
    if "until" in step:

        def has_status():
            http.put(f"/{step['bucket']}/filler").raise_for_status()
            with http.stream(method, path) as response:
                return response.status_code == step["until"]

        return {"value": wait_for(f"status {step['until']}", has_status)}
    response = http.request(method, path, content=step.get("body"), headers={"content-type": "application/json"})
    return {"value": response.raise_for_status().text.strip()}


def times_of(action):
    return action.get("times", 1) if isinstance(action, dict) else 1


def comparable(error, runner):
    """The command shows no codes. After an unknown outcome, Rust returns that error, and not a later rejection."""
    if error and (runner.name == "command" or (runner.name == "rust" and error.get("applied") == "unknown")):
        return {name: error[name] for name in ("applied", "message") if name in error}
    return error


def run_case(case, runner, cluster, client_options, certificates=None):
    with ExitStack() as stack:
        http = stack.enter_context(cluster.leader.client())
        variables = {"$key": KEY, "$fresh": uuid.uuid4().hex, "$bucket": create_bucket(http)}
        variables |= {"$leader": cluster.leader.url, "$host": socket.gethostname()}
        nodes = case.get("nodes", ["follower", "leader"])
        urls, received, mocks = [], [], []
        for n, node in enumerate(nodes + case.get("hidden", [])):
            if isinstance(node, list):
                mocks.append(actions := [one for one in node for _ in range(times_of(one))])
                tls = certificates if n < len(nodes) else None
                url, requests = stack.enter_context(faulty(actions, cluster.leader, runner.process, tls))
                received.append(requests)
            elif node == "silent":
                url, _ = stack.enter_context(faulty(["hang"], livez="hang"))
            else:
                url = REFUSED if node == "refused" else getattr(cluster, node).url
            urls.append(variables.setdefault(f"$url{n}", url))
        for actions in mocks:
            actions[:] = expand(actions, variables)
        for name, source in expand(case.get("scripts", {}), variables).items():
            http.put(f"/{variables['$bucket']}/scripts/{name}", content=source).raise_for_status()
        # The header gives each case a client of its own.
        client = {"urls": urls[: len(nodes)], "key": KEY, "headers": {"x-case": "$fresh"}, **client_options}
        defaults = {"client": client | case.get("client", {}), "bucket": "$bucket"}
        stack.callback(runner.perform, expand({"call": "close", "client": client, "bucket": "$bucket"}, variables))
        for n, step in enumerate(case["steps"], 1):
            if runner.name not in step.get("only", [runner.name]):
                continue
            step = expand(defaults | step, variables)
            time.sleep(step.get("after", 0))
            start = time.monotonic()
            reply = request(http, step) if "http" in step else runner.perform(step)
            assert KEY not in json.dumps(reply.get("error")), "an error shows the credential"
            assert step.get("atLeast", 0) <= time.monotonic() - start <= step.get("atMost", math.inf), f"step {n}: time"
            error = comparable(step.get("error"), runner)
            check(reply.get("error"), error, variables, f"step {n}: {reply.get('error')}: error")
            if "expect" in step:
                check(reply["value"], step["expect"], variables, f"step {n}: value")
        for n, expected in enumerate(case.get("requests", [])):
            if expected is not None:
                check(received[n], expand(expected, variables), variables, f"requests of mock {n}")
