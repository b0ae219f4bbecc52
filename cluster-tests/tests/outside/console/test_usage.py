"""The load of buckets, scripts and routes."""

import itertools

from harness import ADMIN_KEY, SECRET_KEY, Bucket, Console, button, confirm, field, link, poll_now
from playwright.sync_api import expect

FIGURES = ("requests", "errors", "rejected", "abandoned", "waiting_us", "running_us", "bytes_in", "bytes_out")
RATES = """async ([before, after]) => {
    const { loadBetween } = await import("/src/cli/console/web/usage/rates.js");
    return loadBetween(before, after, 2).map(({name, requests}) => [name, requests]);
}"""


def counts(name, node=1, kind="bucket", **figures):
    return {"node": node, "kind": kind, "name": name} | dict.fromkeys(FIGURES, 0) | figures


def sample(*rows, partial=False):
    return {"rows": rows, "nodes": sorted({row["node"] for row in rows}), "partial": partial}


def cell(page, name, column):
    return page.get_by_role("row").filter(has=page.get_by_text(name, exact=True)).locator(f"[data-label={column}]")


def measure(page, request):
    """Makes a request after the page's first sample."""
    expect(page.get_by_text("Measuring")).to_be_visible()
    request()
    poll_now(page)


def test_an_operator_finds_the_script_without_the_key_of_its_bucket(page, stack, node, http):
    bucket = Bucket(node, http, secret_key="unknown")
    bucket.put_script("broken", "error('no')")
    Console(stack, node.url).open(page)
    link(page, "Load").click()
    button(page, "Enter admin key").click()
    field(page, "Admin key").fill(ADMIN_KEY)
    confirm(page, "Use key")
    measure(page, lambda: bucket.set("a", "1"))
    link(field(page, "Busiest buckets"), bucket.name).click()
    measure(page, lambda: bucket.request("POST", "/scripts/broken"))
    expect(cell(page, "broken", "Errors")).not_to_have_text("0")
    expect(page.get_by_text("No requests right now")).to_be_visible()


def test_an_owner_sees_the_routes_of_an_app(page, stack, node, http, bucket, tmp_path):
    (tmp_path / "scripts").mkdir()
    (tmp_path / "app.toml").write_text('main = "api"')
    (tmp_path / "scripts/api.luau").write_text('kvdb.serve({["GET /notes/:id"] = function(p) return p end})')
    bucket.push(tmp_path)
    Console(stack, node.url, "--key", SECRET_KEY).open(page, bucket.route("load"))
    measure(page, lambda: http.get(f"/~{bucket.name}/notes/7").raise_for_status())
    expect(cell(page, "GET /notes/:id", "Kind")).to_have_text("route")


def test_rates_allow_for_nodes_that_restart_or_return(page, console):
    before = sample(counts("summed", requests=100), counts("summed", 2, requests=900), counts("idle", requests=5))
    after = sample(
        counts("summed", requests=110),
        counts("summed", 2, requests=4),
        counts("summed", 3, requests=5000),
        counts("idle", requests=5),
        counts("slow", requests=4, running_us=900),
        counts("shed", requests=2, rejected=2),
    )
    console.open(page)
    assert page.evaluate(RATES, [before, after]) == [["shed", 1], ["slow", 2], ["summed", 7]]


def test_names_stay_text_and_omissions_are_named(page, console):
    def respond(route):
        total = next(totals)
        marked = counts("GET /<img src=x>\u202e", kind="route", requests=total, rejected=total)
        others = (counts(f"s{n}", kind="script", requests=total) for n in range(59))
        route.fulfill(json=sample(*others, marked, partial=True))

    totals = itertools.count()
    page.route("**/relay/-/buckets/shop/usage", respond)
    console.open(page, "/load/shop")
    names = page.locator("[data-label=Name]")
    expect(names).to_have_count(50)
    expect(names.first).to_have_text("GET /<img src=x>\\u{202e}")
    for text in ("The busiest 50 of 60", "Its load is missing"):
        expect(page.get_by_text(text)).to_be_visible()


def test_a_wrong_bucket_name_is_reported(page, console):
    console.open(page, "/load/a.b")
    expect(page.get_by_role("alert")).to_contain_text("name")
