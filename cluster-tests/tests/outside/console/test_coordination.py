"""Queues, dead letters and locks."""

import re

from harness import add_dead_letter, button, confirm, expect_toast, field, link, poll_now, post
from playwright.sync_api import expect

PAGE = 20
MARKUP = "<img src=x> `é`/?&#%2F+"


def run(bucket, source):
    bucket.put_script("seed", f'local queue = require("@kvdb/queue")\n{source}')
    bucket.call("POST", "/scripts/seed")


def column(page, heading):
    return page.locator(f"td[data-label='{heading}']")


def test_counts_are_live_and_leave_the_focus_alone(page, console, bucket):
    console.open(page, bucket.route("queues"))
    expect(page.get_by_text("No queues here")).to_be_visible()
    add_dead_letter(bucket, "mail", "bad")
    for delay in [0] * 6 + [3600] * 3:
        post(bucket, "queues", "mail", "push", delay=delay)
    for _ in range(2):
        post(bucket, "queues", "mail", "take", ttl=3600)
    button(page, "Search").click()
    expect(page.get_by_role("cell")).to_have_text(["mail", "4", "3", "2", "1", re.compile(r"^\d+ s$")])

    link(page, "mail").focus()
    for _ in range(4):
        post(bucket, "queues", "mail", "take", ttl=3600)
    poll_now(page)
    expect(page.get_by_role("cell")).to_have_text(["mail", "0", "3", "6", "1", "none"])
    expect(link(page, "mail")).to_be_focused()


def test_a_dead_letter_stays_text_and_is_sent_back_or_deleted(page, console, bucket):
    add_dead_letter(bucket, MARKUP, MARKUP, "<b>payload</b>", error=f"{MARKUP}\u202e")
    add_dead_letter(bucket, MARKUP, "binary", b"\xff\0")
    console.open(page, bucket.route("queues"))
    link(page, MARKUP).click()
    expect(column(page, "Error")).to_have_text([MARKUP + r"\u{202e}", "failed"])
    expect(column(page, "Attempts")).to_have_text(["1", "1"])
    expect(column(page, "Failed").first).to_have_text(re.compile(r"^20\d\d-.* UTC"))
    for id, payload in ((MARKUP, "<b>payload</b>"), ("binary", "2 B of binary data")):
        button(page, id).click()
        expect(page.get_by_role("dialog")).to_contain_text(payload)
        confirm(page, "Close")

    button(page, f"Redrive {MARKUP}").click()
    expect(column(page, "ID")).to_have_text(["binary"])
    job = post(bucket, "queues", MARKUP, "take")
    assert (job["id"], job["payload"], job["attempt"]) == (MARKUP, "<b>payload</b>", 1)
    post(bucket, "queues", MARKUP, "ack", receipt=job["receipt"])

    button(page, "Delete binary").click()
    confirm(page, "Cancel")
    assert bucket.get(f"{MARKUP}@queue:dead:binary").status_code == 200
    button(page, "Delete binary").click()
    confirm(page, "Delete")
    expect(page.get_by_text("No dead letters here")).to_be_visible()
    expect(button(page, "Redrive all")).to_be_hidden()
    assert bucket.call("GET", "/").json() == []


def test_a_dead_letter_without_details_is_shown(page, console, bucket):
    # Stored data may have only the payload.
    bucket.set("mail@queue:dead:7", "old")
    console.open(page, bucket.route("queues", "mail"))
    expect(page.get_by_role("cell")).to_contain_text(["7", "unknown", "unknown", "unknown"])


def test_redrive_all_follows_the_cursor(page, console, bucket):
    die = 'queue.push("mail", "", {attempts = 1}) queue.nack("mail", queue.take("mail").receipt)'
    for _ in range(11):
        run(bucket, f"for _ = 1, 100 do {die} end")
    batches = []
    page.on("request", lambda request: "/redrive" in request.url and batches.append(request.url))
    console.open(page, bucket.route("queues", "mail"))
    expect(column(page, "ID")).to_have_count(PAGE)
    button(page, "Next").click()
    following = bucket.call("GET", "~/queues/mail/dead").json()["jobs"][PAGE : 2 * PAGE]
    expect(column(page, "ID")).to_have_text([job["id"] for job in following])
    button(page, "Redrive all").click()
    confirm(page, "Redrive all")
    expect_toast(page, "Sent 1,100 jobs back")
    expect(page.get_by_role("definition")).to_have_text(["1,100", "0", "0", "0", re.compile(r"^\d+ s$")])
    assert len(batches) > 1


def test_names_are_paged_and_one_without_a_url_hides_no_other(page, console, bucket):
    run(bucket, f'queue.push("..", "") for n = 1, {PAGE} do queue.push(string.format("q%02d", n), "") end')
    console.open(page, bucket.route("queues"))
    expect(column(page, "Due")).to_have_text(["", *["1"] * (PAGE - 1)])
    expect(column(page, "Name").first).to_contain_text("browser cannot request")
    button(page, "Next").click()
    expect(column(page, "Name")).to_have_text([f"q{PAGE}"])
    field(page, "Filter queues by prefix").fill("q03")
    button(page, "Search").click()
    expect(column(page, "Name")).to_have_text(["q03"])


def test_a_lock_shows_its_holder_and_its_line(page, console, bucket):
    clients = [MARKUP, *(f"web:{number}" for number in range(PAGE))]
    tokens = [post(bucket, "locks", "cron", "join", MARKUP, client=client, ttl=36_000)["token"] for client in clients]
    console.open(page, bucket.route("locks"))
    expect(page.get_by_role("cell")).to_have_text(["cron", MARKUP, MARKUP, "10 h", f"{PAGE - 1} or more"])
    link(page, "cron").click()
    expect(column(page, "Client")).to_have_text(clients[:PAGE])
    expect(column(page, "State")).to_have_text(["holds", *["waits"] * (PAGE - 1)])
    button(page, "Next").click()
    expect(column(page, "State")).to_have_text(["waits"])
    button(page, "Previous").click()

    for token in tokens[:-1]:
        post(bucket, "locks", "cron", "release", token=token)
    poll_now(page)
    expect(page.get_by_role("cell")).to_have_text(["holds", clients[-1], MARKUP, str(tokens[-1]), "10 h"])
    post(bucket, "locks", "cron", "release", token=tokens[-1])
    poll_now(page)
    expect(page.get_by_text("The lock is free")).to_be_visible()
