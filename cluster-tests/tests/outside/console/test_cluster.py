"""The cluster's page, and the loss of the leader."""

import re
import time

from harness import SECRET_KEY, Bucket, Console, button, confirm, expect_toast, field, poll_now, start_cluster, tab
from playwright.sync_api import expect
from servers import Certificates, start_nginx

RATES = """async (texts) => {
    const { parseCounters, ratesBetween } = await import("/src/cli/console/web/cluster/metrics.js");
    const [before, after] = texts.map((nodes) => new Map(nodes.map((text, node) => [node, parseCounters(text)])));
    return ratesBetween(before, after, 2);
}"""


def figure(page, name):
    return page.locator(f"dt:text-is('{name}') + dd")


def scrape(cluster):
    texts = []
    for node in cluster.nodes:
        with node.client() as http:
            texts.append(http.get("/metrics").text)
    return texts


def test_the_console_outlives_the_leader_that_is_its_only_url(page, stack, tmp_path):
    cluster = start_cluster(stack, tmp_path, "--backup-to", tmp_path / "backup", election_ms=1500)
    leader = cluster.find_leader()
    number = cluster.nodes.index(leader) + 1
    bucket = Bucket(cluster.follower, stack.enter_context(cluster.follower.client()))
    console = Console(stack, leader.url, "--key", SECRET_KEY)
    console.open(page, "/cluster")
    expect(figure(page, "Leader")).to_have_text(f"Node {number}")
    expect(figure(page, "Members alive")).to_have_text("3 of 3")
    expect(figure(page, "Age")).to_be_visible()
    expect(field(page, "Throughput")).to_contain_text("Requests 0/s")

    # Through a follower, so two nodes count each of them.
    before = scrape(cluster)
    for n in range(20):
        bucket.set("a", f"before {n}")
    rates = page.evaluate(RATES, [before, scrape(cluster)])
    assert (rates["requests"], rates["errors"]) == (10, 0)
    assert 0 < rates["p50"] <= rates["p99"]
    expect(field(page, "Latency").locator("path.series-0")).not_to_have_attribute("d", "")

    console.open(page, bucket.route("data", "a"))
    expect(field(page, "Value")).to_have_value("before 19")
    field(page, "Value").fill("during")
    cluster.kill(leader)
    button(page, "Save").click()
    expect_toast(page, "Saved")
    assert bucket.get("a").text == "during"
    bucket.set("a", "after")
    expect(field(page, "Value")).to_have_value("after")

    page.get_by_role("link", name="Cluster").click()
    expect(figure(page, "Leader")).to_have_text(f"Node {cluster.nodes.index(cluster.find_leader()) + 1}")
    expect(figure(page, "State")).to_have_text("Degraded")
    dead = page.get_by_role("row").filter(has_text=leader.url)
    expect(dead).to_contain_text("silent")
    expect(dead.locator("[data-label=Lag]")).not_to_contain_text("entr")
    expect(dead.locator("[data-label='Disk sync']")).not_to_contain_text("ms")
    expect(field(page, "Operations")).to_contain_text(cluster.follower.url)
    expect(field(page, "Operations")).not_to_contain_text(leader.url)
    console.open(page, bucket.route("app"))
    expect(page.get_by_text("kvdb push bucket-")).to_contain_text(cluster.follower.url)


def test_a_token_works_through_the_tls_proxy_of_the_manual(page, stack, tmp_path):
    cluster = start_cluster(stack, tmp_path, "--script-routing", "forward")
    certificates = Certificates(tmp_path / "certificates")
    proxy = start_nginx(stack, tmp_path / "nginx", [node.address for node in cluster.nodes], certificates, http2=True)
    bucket = Bucket(cluster.follower, stack.enter_context(cluster.follower.client()))
    bucket.put_script("count", 'kvdb.incr("n")')
    token = bucket.token("read,enumerate,write,export")
    Console(stack, proxy.url, "--ca", certificates.ca, f"--key={token}").open(page, bucket.route("scripts", "count"))
    expect(page.get_by_text("curl -L")).to_contain_text(f"{proxy.url}/{bucket.name}/scripts/count")
    expect(button(page, "Save")).to_be_hidden()
    button(page, "Call").click()
    confirm(page, "Call")
    expect(page.get_by_text("Status 200")).to_be_visible()
    page.goto(page.url.replace("scripts/count", "data/n"))
    expect(field(page, "Value")).to_have_value("1")
    bucket.set("n", "7")
    expect(field(page, "Value")).to_have_value("7")


def test_no_node_leads_without_a_quorum(page, stack, tmp_path):
    cluster = start_cluster(stack, tmp_path)
    leader = cluster.find_leader()
    survivor, other = (node for node in cluster.nodes if node is not leader)
    Console(stack, survivor.url).open(page, "/cluster")
    expect(figure(page, "Leader")).to_have_text(f"Node {cluster.nodes.index(leader) + 1}")
    cluster.kill(other)
    cluster.kill(leader)
    expect(figure(page, "State")).to_have_text("No quorum")
    assert figure(page, "Leader").text_content() == "None"
    assert "leader" not in page.locator("[data-label=Role]").all_text_contents()
    expect(field(page, "Operations")).not_to_contain_text("transfer")


def test_the_errors_of_an_outage_end_with_it(page, stack, tmp_path):
    cluster = start_cluster(stack, tmp_path, nodes=1)
    (node,) = cluster.nodes
    bucket = Bucket(node, stack.enter_context(node.client()))
    bucket.put_script("s", "print(1)")
    Console(stack, node.url, "--key", SECRET_KEY).open(page, bucket.route("scripts", "s"))
    field(page, "Source").fill("print(2)")
    cluster.kill(node)
    button(page, "Save").click()
    tab(page, "Versions").click()
    for place in (".banner", ".workbench > .column", ".inspector"):
        expect(page.locator(place).get_by_role("alert")).to_contain_text("No node responds")
    cluster.restart(node)
    expect(page.get_by_text("Current", exact=True)).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)
    expect(page.get_by_text("Unsaved")).to_be_visible()


def test_problems_are_named(page, console, http):
    def deny(route):
        route.fulfill(status=403, content_type="text/html", body="<h1>Forbidden</h1>")

    status = http.get("/-/cluster").json()
    status["members"][0] |= {"certificate_ends_at": int(time.time() + 3.5 * 86_400) * 1000, "lag_entries": 1200}
    status["members"][0] |= {"round_trip_ms": 140, "sync_ms": 450}
    status["backup"] = {"age_seconds": 7200, "failure": "the disk is full"}
    page.route("**/relay/-/cluster", lambda route: route.fulfill(json=status))
    page.route("**/relay/metrics", deny)
    console.open(page, "/cluster")
    for text in ("3 days left", "1,200 entries", "the disk is full", "a proxy denies /metrics"):
        expect(page.get_by_role("main")).to_contain_text(text)
    expect(page.locator("[data-label='Round trip']")).to_have_text("140 ms")
    expect(page.locator("[data-label='Disk sync']")).to_have_text("450 ms")
    page.route("**/relay/-/cluster", deny)
    poll_now(page)
    expect(page.get_by_text("A proxy rejects /-/cluster")).to_be_visible()
    page.route("**/relay/-/buckets?*", deny)
    page.get_by_role("link", name="Buckets").click()
    expect(field(page, "All buckets")).to_contain_text("A proxy denies the list of buckets")


def test_the_state_is_the_verdict_of_the_server(page, console, http):
    status, changes = http.get("/-/cluster").json(), {}
    page.route("**/relay/-/cluster", lambda route: route.fulfill(json=status | changes))
    console.open(page, "/cluster")
    expect(figure(page, "State")).to_have_text("Healthy")
    for state, kind, label in [
        ("attention", "disk_low", "Needs attention"),
        ("degraded", "disk_full", "Degraded"),
        ("degraded", "replicas_differ", "Degraded"),
        ("unavailable", "disks_full", "Disk full"),
        ("unavailable", "no_quorum", "No quorum"),
    ]:
        reason = {"kind": kind, "node": 1, "message": f"<b>{kind}</b>"}
        changes["health"] = {"state": state, "failure_tolerance": 0, "reasons": [reason]}
        poll_now(page)
        expect(figure(page, "State")).to_have_text(label)
        expect(page.get_by_text(reason["message"])).to_be_visible()


def test_a_quarantined_member_is_marked_and_avoided(page, console, http):
    status = http.get("/-/cluster").json()
    status["members"] += [status["members"][0] | {"id": n, "url": f"http://127.0.0.1:{n}"} for n in (2, 3)]
    status["health"] |= {"state": "degraded", "reasons": [{"kind": "quarantined", "node": 1, "message": "save it"}]}
    status |= {"node_id": 2, "leader": 2}
    page.route("**/relay/-/cluster", lambda route: route.fulfill(json=status))
    console.open(page, "/cluster")
    expect(page.locator("[data-label=State]")).to_have_text(["quarantined", "alive", "alive"])
    expect(field(page, "Operations")).to_contain_text(re.compile(r"transfer 3 --url '?http://127.0.0.1:2,"))
    status |= {"node_id": 1, "leader": None, "no_quorum_reason": "use the other members"}
    poll_now(page)
    expect(figure(page, "State")).to_have_text("Node quarantined")
    expect(page.get_by_role("alert")).to_have_text(["use the other members", "save it"])


def test_long_tasks_show_their_progress(page, console, http):
    status = http.get("/-/cluster").json()
    member = status["members"][0]
    member["progress"] = [
        {"task": "scrub", "done_bytes": 1 << 20, "total_bytes": 4 << 20, "bytes_per_second": 1 << 20, "seconds_left": 3}
    ]
    page.route("**/relay/-/cluster", lambda route: route.fulfill(json=status))
    console.open(page, "/cluster")
    expect(page.get_by_text("Scrubbing: 1 MiB of 4 MiB, 1 MiB/s, 3 s left")).to_be_visible()
    del member["progress"]
    poll_now(page)
    expect(page.get_by_text("In progress")).to_have_count(0)
