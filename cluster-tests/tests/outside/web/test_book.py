"""The manual in Chromium, opened from files. KVDB_TEST_BOOK names an installed book to test instead of a new one."""

import os
import re
import subprocess
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from playwright.sync_api import expect

ROOT = Path(__file__).resolve().parents[4]
# Parsing a page takes a fraction of the time of displaying it.
PARSE = """([html, url]) => {
    const page = new DOMParser().parseFromString(html, "text/html");
    const all = (name) => [...page.querySelectorAll(`[${name}]`)].map((element) => element.getAttribute(name));
    return {ids: all("id"), links: [...all("href"), ...all("src")].map((link) => new URL(link, url).href)};
}"""
# Each guide, and the searches whose first result must be in it.
TASKS = {
    "access": ["access control", "rotate access key"],
    "app-recipes": ["upload file", "openid", "tenant"],
    "backup": ["backup", "backups", "back up", "encrypt backup", "restore"],
    "clients": ["python", "javascript"],
    "coordination": ["lock", "queue", "rate limit", "elect leader"],
    "data": ["import", "export", "csv"],
    "deploy": ["deploy cluster", "install", "docker", "proxy", "nginx", "regions"],
    "guarantees": ["retry", "idempotency"],
    "indexes": ["index", "indexes", "migrate", "leaderboard"],
    "jobs": ["cron"],
    "kubernetes": ["kubernetes"],
    "live": ["live query"],
    "membership": ["add node", "replace node"],
    "monitoring": ["monitoring", "alerts", "health check", "console", "troubleshooting"],
    "moves": ["move bucket"],
    "recovery": ["recovery", "corruption", "quorum loss"],
    "security": ["security", "erase", "TLS", "certificate"],
    "sizing": ["sizing", "memory", "disk full", "load test"],
    "triggers": ["trigger"],
    "upgrade": ["upgrade", "downgrade"],
}


@pytest.fixture(scope="module")
def book(tmp_path_factory):
    if installed := os.environ.get("KVDB_TEST_BOOK"):
        return Path(installed).resolve()
    folder = tmp_path_factory.mktemp("book")
    subprocess.run([ROOT / "deploy/package/book.py", folder], check=True)
    return folder


@pytest.fixture
def search(book, page):
    """Returns a function that gives the links that a search finds, best first."""
    page.goto((book / "index.html").as_uri())
    page.locator("#mdbook-search-toggle").click()

    def search(query):
        page.locator("#mdbook-searchbar").fill(query)
        page.keyboard.press("End")
        expect(page.locator("#mdbook-searchresults-header")).to_contain_text(f"'{query}'")
        return page.eval_on_selector_all("#mdbook-searchresults a", "all => all.map((a) => a.pathname + a.hash)")

    return search


def test_no_link_is_broken(book, page):
    # Only a web server uses 404.html, whose links begin at the server's root.
    files = set(book.rglob("*.html")) - {book / "404.html"}
    pages = {file: page.evaluate(PARSE, [file.read_text(), file.as_uri()]) for file in files}
    assert len(pages) > 40

    def is_broken(url):
        target = Path(unquote(url.path))
        if not (target.is_file() and target.is_relative_to(book)):
            return True
        return url.fragment and unquote(url.fragment) not in pages[target]["ids"]

    links = [(file, link) for file in files for link in pages[file]["links"] if link.startswith("file:")]
    assert [(file, link) for file, link in links if is_broken(urlsplit(link))] == []


def test_a_search_finds_the_definition_of_each_function(search):
    # docs.rs checks that each function has such a heading.
    names = re.findall(r"^### ([a-z][\w.:]+)", (ROOT / "docs/reference/lua-api.md").read_text(), re.MULTILINE)
    assert len(names) > 70
    missed = {}
    for query, name in [*zip(names, names, strict=True), ("or_nil", "kvdb.json.or_nil")]:
        found = search(query)[:3]
        if not any(link.endswith("/lua-api.html#" + re.sub("[.:]", "", name)) for link in found):
            missed[query] = found
    assert missed == {}


def test_a_search_for_a_task_finds_its_guide_first(search):
    missed = []
    for guide, queries in TASKS.items():
        for query in queries:
            first = next(iter(search(query)), "nothing")
            if f"/{guide}.html" not in first:
                missed.append(f"{query}: {first}")
    assert not missed, "\n".join(missed)
