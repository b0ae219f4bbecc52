#!/usr/bin/env python3
"""Writes the manual's tables of routes, metrics and error codes from their declarations.

usage: deploy/package/tables.py [--check] BINARY    --check only shows the differences, and fails if there are any

A table stands between the lines `<!-- generated: NAME -->` and `<!-- end -->`. Routes come from the OpenAPI document of
a node that BINARY runs. The others come from the sources: a node exports only the metrics that it has recorded, and its
document does not say which errors may be retried. The tables of locks, queues and rate limits also describe Lua
functions, so only their first column is written.
"""

import difflib
import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parents[2]
TABLE = re.compile(r"^(<!-- generated: (\S+) -->\n)(.*?)^(?=<!-- end -->$)", re.MULTILINE | re.DOTALL)
START_SECONDS = 60
BUCKET = "/-/buckets/BUCKET/"


class Route(NamedTuple):
    path: str
    request: str
    purpose: str
    credential: str
    roles: str
    parameters: list[str]

    @property
    def with_parameters(self) -> str:
        return f"{self.request[:-1]}?{'&'.join(self.parameters)}`" if self.parameters else self.request


def free_ports() -> tuple[int, int]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


def wait_for_document(node: subprocess.Popen[bytes], port: int) -> Any:
    deadline = time.monotonic() + START_SECONDS
    while node.poll() is None and time.monotonic() < deadline:
        with suppress(OSError, HTTPException), closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
            connection.request("GET", "/-/openapi.json")
            response = connection.getresponse()
            if response.status == HTTPStatus.OK:
                return json.load(response)
        time.sleep(0.05)
    sys.exit("tables: the node did not start")


def openapi(binary: str) -> Any:
    """Runs a node until it has served its OpenAPI document."""
    port, peer_port = free_ports()
    options = [f"--listen=127.0.0.1:{port}", f"--peer-listen=127.0.0.1:{peer_port}", "--log=error"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("KVDB_")}
    with (
        TemporaryDirectory() as data,
        subprocess.Popen([binary, "start", "--data", data, *options], env=environment) as node,
    ):
        try:
            return wait_for_document(node, port)
        finally:
            node.kill()


def routes(document: Any) -> list[Route]:
    found = []
    shared = {f"#/components/parameters/{name}": one for name, one in document["components"]["parameters"].items()}
    for template, methods in document["paths"].items():
        path = re.sub(r"\{(\w+)\}", lambda name: name[1].upper(), template)
        for method, merged in methods.items():
            for operation in merged.get("x-variants", [merged]):
                query = "".join(f"?{name}" for name in operation.get("x-selected-by", [])[:1])
                needs = operation["description"].removeprefix("Needs: ").removesuffix(".")
                credential, _, roles = needs.partition("; or a token with ")
                request = f"`{method.upper()} {path}{query}`"
                declared = (shared.get(one.get("$ref"), one) for one in operation.get("parameters", []))
                parameters = [one["name"] for one in declared if one["in"] == "query"]
                roles = roles.replace(" or ", ", ")
                found.append(Route(path, request, operation["summary"], credential, roles, parameters))
    return sorted(found)


def declarations(macro: str, row: str) -> list[tuple[str, ...]]:
    """Returns the groups of `row` for each row of a macro's calls, wherever they are below src/."""
    sources = "\n".join(file.read_text() for file in sorted((ROOT / "src").rglob("*.rs")))
    rows = []
    for block in re.findall(rf"^{macro}! \{{$(.*?)^\}}$", sources, re.MULTILINE | re.DOTALL):
        if rest := re.sub(rf"{row}|//.*", "", block).strip():
            sys.exit(f"tables: cannot read this part of `{macro}!`: {rest}")
        rows += re.findall(row, block)
    return rows


def metrics() -> list[tuple[str, str]]:
    rows = {}
    for kind, name, meaning in declarations("declare_metrics", r'(\w+) \w+ = "(\w+)":\s+"(.*)";'):
        # The exporter adds this suffix.
        cell = f"`{name}_total`" if kind == "counter" else f"`{name}`"
        if cell in rows:
            sys.exit(f"tables: the metric {cell} is declared twice")
        rows[cell] = ("Histogram. " if kind == "histogram" else "") + meaning
    return sorted(rows.items())


def errors() -> list[tuple[str, ...]]:
    rows: list[tuple[str, ...]] = []
    row = r'((?:///.*\s+)+)\w+ = "(\w+)", (\w+), (\w+), (\w+);'
    for comment, code, status, repeat, applied in declarations("codes", row):
        # Python has another name for 413.
        number = HTTPStatus[status.replace("PAYLOAD", "REQUEST_ENTITY")].value
        meaning = " ".join(comment.replace("///", "").split())
        rows.append((str(number), f"`{code}`", "yes" if repeat == "Retry" else "no", applied.lower(), meaning))
    return sorted(rows)


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.removesuffix(".").replace("|", r"\|") for cell in cells) + " |\n"

    body = "".join(map(line, rows))
    if not body:
        sys.exit(f"tables: found no declarations for the table with the columns {', '.join(heads)}")
    return line(heads) + "|---" * len(heads) + "|\n" + body


def beside_lua(selected: Iterable[Route], old: str) -> str:
    """Gives each route a row, with the order and the other cells that it has in the old table."""
    heads, _, *rows = (re.split(r" *(?<!\\)\| *", line)[1:-1] for line in old.strip().splitlines())
    missing = {route.request.strip("`"): route for route in selected}
    kept = []
    for first, *others in rows:
        request = first.strip("`").partition("?")[0]
        if not request or request in missing:
            kept.append([request and missing.pop(request).with_parameters, *others])
    return table(heads, kept + [[route.with_parameters, "", route.purpose] for route in missing.values()])


def tables(binary: str, old: dict[str, str]) -> dict[str, str]:
    every = routes(openapi(binary))

    def with_roles(selected: Iterable[Route]) -> str:
        return table(["Request", "Roles", "Purpose"], ((r.request, r.roles or "None", r.purpose) for r in selected))

    def without_roles(selected: Iterable[Route]) -> str:
        return table(["Request", "Purpose"], ((route.request, route.purpose) for route in selected))

    def of_bucket(*parts: str) -> list[Route]:
        """Selects the routes that begin with `BUCKET` and one of `parts`. Their requests omit `BUCKET`."""
        starts = tuple(BUCKET + part for part in parts)
        return [r._replace(request=r.request.replace(BUCKET, "")) for r in every if r.path.startswith(starts)]

    inspection = [
        route
        for route in of_bucket("locks", "queues")
        if route.path.endswith(("/locks", "/line", "/queues", "/queues/NAME", "/dead", "/redrive"))
    ]
    coordination = {
        f"{kind}-routes": beside_lua((r for r in of_bucket(f"{kind}s") if r not in inspection), old[f"{kind}-routes"])
        for kind in ("lock", "queue", "limit")
    }
    public = [route for route in every if route.credential == "nothing"]
    admin = [route for route in every if route.credential.startswith("the admin key")]
    owner = [route for route in every if route.credential == "the secret key"]
    return {
        "public-routes": without_roles(public),
        # Only the `kvdb` command speaks the format of moves.
        "admin-routes": with_roles(route for route in admin if not route.path.startswith("/-/moves/")),
        "script-routes": with_roles(route for route in owner if route.path.startswith("/BUCKET/scripts/")),
        "app-routes": with_roles(of_bucket("app", "secrets/")),
        "index-routes": without_roles(of_bucket("indexes/")),
        "migration-routes": without_roles(of_bucket("migrations/")),
        "job-routes": with_roles(of_bucket("jobs/", "runs", "scheduler")),
        **coordination,
        "inspection-routes": table(["Request", "Purpose"], ((r.with_parameters, r.purpose) for r in inspection)),
        "errors": table(["Status", "Code", "Retryable", "Applied", "Meaning"], errors()),
        "metrics": table(["Metric", "Meaning"], metrics()),
    }


def update(binary: str, *, check: bool) -> None:
    pages = {page: page.read_text() for page in sorted((ROOT / "docs").rglob("*.md"))}
    found = [(name, body) for text in pages.values() for _, name, body in TABLE.findall(text)]
    generated, marked = tables(binary, dict(found)), sorted(name for name, _ in found)
    if marked != sorted(generated):
        sys.exit(f"tables: the manual must mark each of {sorted(generated)} once, but marks {marked}")
    diff: list[str] = []
    for page, old in pages.items():
        new = TABLE.sub(lambda marker: f"{marker[1]}\n{generated[marker[2]]}\n", old)
        if check:
            name = str(page.relative_to(ROOT))
            diff += difflib.unified_diff(old.splitlines(keepends=True), new.splitlines(keepends=True), name, name)
        elif new != old:
            page.write_text(new)
    if diff:
        sys.exit(f"{''.join(diff)}tables: the manual is out of date: run deploy/package/tables.py {binary}")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--check", binary]:
            update(binary, check=True)
        case [binary] if not binary.startswith("-"):
            update(binary, check=False)
        case _:
            sys.exit(__doc__)
