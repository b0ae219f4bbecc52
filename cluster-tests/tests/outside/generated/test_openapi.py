"""Clients that are generated from a node's document call a follower, which redirects scripts."""

import json
import re
import shutil
from pathlib import Path

import pytest
from servers import output, run, tool

HERE = Path(__file__).parent
BUILD_SECONDS = 180


@pytest.fixture
def document(http, tmp_path):
    path = tmp_path / "openapi.json"
    path.write_bytes(http.get("/-/openapi.json").raise_for_status().content)
    return path


def build(*command):
    result = run(*command, timeout=BUILD_SECONDS)
    text = (result.stdout + result.stderr).decode()
    assert result.returncode == 0, text
    return text


def test_python(installed, document, cluster, http, bucket, tmp_path):
    generator = installed("generated/bin/openapi-python-client")
    report = build(generator, "generate", "--path", document, "--meta", "none", "--output-path", tmp_path / "generated")
    assert "will not be generated" not in report
    assert "will be omitted" not in report
    # The generator cannot handle objects within the inline alternatives of a schema.
    assert set(re.findall(r"schema /components/schemas/([A-Za-z]+)", report)) <= {"BatchRequest", "PutJob"}
    output(installed("generated/bin/python"), shutil.copy(HERE / "consumer.py", tmp_path), cluster.follower.url, bucket)
    assert http.get(f"/{bucket}/apples").text == "2"


def test_typescript(installed, document, cluster, http, bucket, tmp_path):
    node, programs = tool("node"), installed("outside/node_modules/.bin")
    (tmp_path / "node_modules").symlink_to(installed("generated/node_modules"))
    shutil.copy(HERE / "package.json", tmp_path)
    source = shutil.copy(HERE / "consumer.ts", tmp_path)
    build(node, programs / "openapi-typescript", document, "--output", tmp_path / "api.ts")
    build(node, programs / "tsc", "--strict", "--target", "es2022", "--module", "nodenext", source)
    assert json.loads(output(node, tmp_path / "consumer.js", cluster.follower.url, bucket)) == {
        "value": "héllo",
        "sum": "5",
        "script": {"left": 3},
        "keys": ["a/b c", "apples"],
        "error": "key_not_found",
    }
    assert http.get(f"/{bucket}/apples").text == "3"


def test_integers_have_64_bits(document):
    formats = set()

    def collect(fields):
        if fields.get("type") in ("integer", ["integer", "null"]):
            formats.add(fields.get("format"))

    json.loads(document.read_bytes(), object_hook=collect)
    assert formats == {"int64"}
