"""The installed packages have types, and the examples of the manual print what their comments say."""

import json
import os
import re
import sys

import pytest
from runners import CHECKOUT
from servers import code_blocks

MANUAL = "docs/reference/clients.md"
EXAMPLES = [
    (MANUAL, "python"),
    (MANUAL, "js"),
    ("docs/guides/coordination.md", "python"),
    ("docs/guides/coordination.md", "js"),
    ("src/clients/python/README.md", "python"),
    ("src/clients/js/README.md", "js"),
]
TSC = ("tsc", "--strict", "--noEmit", "--skipDefaultLibCheck", "--target", "es2022", "--module", "nodenext")


def test_the_javascript_package_has_types_and_no_dependencies(installation):
    assert installation.run(*TSC, "consumer.ts") == ""
    assert "dependencies" not in json.loads((installation.directory / "node_modules/kvdb/package.json").read_text())


def test_the_javascript_types_need_only_what_node_declares(installation):
    names = ("AbortSignal", "Headers", "RequestInit", "Response")
    (installation.directory / "node.d.ts").write_text("".join(f"interface {name} {{}}\n" for name in names))
    (installation.directory / "server.ts").write_text('export { Client } from "kvdb";')
    assert installation.run(*TSC, "--lib", "es2022", "node.d.ts", "server.ts") == ""


def test_typescript_finds_the_package_without_its_exports(installation):
    (installation.directory / "legacy.ts").write_text('export { Client } from "kvdb";')
    # TypeScript 7 lacks this resolution, but projects on TypeScript 5 use it.
    tsc = (f"{os.environ['KVDB_TOOLS']}/outside/node_modules/typescript/bin/tsc", *TSC[1:])
    assert installation.run(*tsc, "--module", "commonjs", "--moduleResolution", "node10", "legacy.ts") == ""


def test_the_python_package_has_types(installation):
    assert (installation.directory / "site/kvdb/py.typed").exists()


@pytest.fixture(scope="module")
def block(clusters, installation):
    """Returns a function that joins a page's code blocks, after the manual's commands have prepared a bucket."""

    def block(page, language):
        text = "".join(code_blocks((CHECKOUT / page).read_text(), language))
        return re.sub(r"localhost:741(\d)", lambda port: clusters["default"].nodes[int(port[1]) - 1].address, text)

    commands = re.findall(r"^\$ (.*<<'END'\n(?s:.*?)^END$|.*)", block(MANUAL, ""), re.MULTILINE)
    installation.run("bash", "-ec", "\n".join(commands))
    return block


def test_the_javascript_example_is_strict_typescript(block, installation):
    (installation.directory / "example.ts").write_text(block(MANUAL, "js"))
    assert installation.run(*TSC, "example.ts") == ""


@pytest.mark.parametrize("page, language", EXAMPLES)
def test_example(page, language, block, installation):
    source = block(page, language)
    command = (sys.executable, "-c") if language == "python" else ("node", "--input-type=module", "--eval")
    expected = re.findall(r" (?:#|//) (.*)", source)
    assert expected
    assert installation.run(*command, source).splitlines() == expected
