"""Seeds a demo, and walks through every screen of the console."""

import json
import struct
import zlib
from pathlib import Path

from harness import Bucket, button, confirm, field, row, tab
from playwright.sync_api import expect
from servers import wait_for

ROOT = Path(__file__).resolve().parents[4]

CHECKOUT = """\
-- Turns a cart into an order: all of it, or nothing.
kvdb.strict()
local cart_key = "cart:" .. kvdb.var.cart
local cart = kvdb.json.get(cart_key)
if not cart then
  kvdb.abort(404, "no such cart")
end

local total = 0
for _, line in ipairs(cart.lines) do
  local stock = "stock:" .. line.sku
  if tonumber(kvdb.get(stock) or 0) < line.count then
    kvdb.abort(409, line.sku .. " is sold out")
  end
  kvdb.incr(stock, -line.count)
  total += line.count * line.cents
end

local order = { id = kvdb.var.cart, cents = total }
kvdb.json.set("order:" .. order.id, order)
kvdb.delete(cart_key)
kvdb.respond(201, order)
"""


def png(size=192):
    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = b"".join(b"\0" + b"".join(bytes((60 + x // 2, 70 + y // 2, 229)) for x in range(size)) for y in range(size))
    header = struct.pack(">IIBBBBB", size, size, 8, 2, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


def seed_shop(shop):
    lines = [{"sku": "mug", "count": 2, "cents": 1200}, {"sku": "tea", "count": 1, "cents": 650}]
    for number in range(1040, 1044):
        cart = {"currency": "EUR", "gift": False, "lines": lines}
        shop.set(f"cart:{number}", json.dumps(cart), "application/json", ttl=86_400)
    shop.txn(*({"set": f"order:{number}", "value": {"cents": 650}} for number in range(800, 1040)))
    shop.txn(*({"set": f"stock:{sku}", "value": count} for sku, count in {"mug": 48, "pot": 7, "tea": 130}.items()))
    shop.set("banner", "Free shipping on orders over 30 EUR.")
    shop.set("logo.png", png(), "image/png")
    for name in ("session_store", "leaderboard", "feature_flags"):
        shop.put_script(name, (ROOT / f"deploy/examples/{name}.lua").read_text())
    shop.put_script("checkout", CHECKOUT.replace("< line.count", "< 1").replace("kvdb.delete(cart_key)\n", ""))
    shop.put_script("checkout", CHECKOUT, run_as="owner")
    shop.put_script("restock", 'print("restocked " .. kvdb.var.sku)')
    for path in ("restock?sku=mug", "restock?sku=tea", "checkout", "restock?sku=pot"):
        shop.request("POST", f"/scripts/{path}")
    shop.call("POST", "/tokens/", json={"prefix": "cart:1042", "permissions": "read,write"})


def seed_rooms(rooms):
    for name in ("PAY_KEY", "MAIL_KEY"):
        rooms.call("PUT", f"~/secrets/{name}", content="ZGVtb2RlbW9kZW1vZGVtb2RlbW9kZW1v")
    rooms.push(ROOT / "deploy/examples/rooms")
    rooms.call("PUT", "~/jobs/remind:blue", json={"script": "remind", "delay": 7200, "args": {"slot": "blue"}})
    # It fails without being sent, because the nodes have no --outbound-allow.
    rooms.call("PUT", "~/jobs/receipt:77", json={"endpoint": "mail", "request": {"path": "/send"}, "attempts": 1})
    wait_for("a failed job", lambda: rooms.call("GET", "~/scheduler").json()["failed"])


def seed_workers(bucket):
    for order, error in ((1017, "SMTP 550: no such mailbox"), (1022, "TimeoutError: no response within 30 s")):
        bucket.call("POST", f"~/queues/mail/push?id=order:{order}&attempts=1", json={"order": order})
        receipt = bucket.call("POST", "~/queues/mail/take").json()["receipt"]
        bucket.call("POST", "~/queues/mail/nack", params={"receipt": receipt, "error": error})
    for path in ("mail/push", "mail/push?delay=3600", "thumbnails/push"):
        bucket.call("POST", f"~/queues/{path}")
    for client in ("web-1:4711", "web-2:802"):
        bucket.call("POST", "~/locks/report/join", params={"client": client, "ttl": 3600})


def seed(node, http):
    """Returns the bucket `shop`."""
    shop = Bucket(node, http, "shop")
    seed_shop(shop)
    seed_workers(shop)
    seed_rooms(Bucket(node, http, "rooms"))
    Bucket(node, http, "sandbox")
    Bucket(node, http, "shop-copy").call("PATCH", "", json={"disabled": True})
    Bucket(node, http, "billing", secret_key="another")
    return shop


def screens(page, console, shop):
    """Shows each screen, and yields its name once it is complete."""

    def go(route):
        page.goto(f"{console.origin}/#{route}")

    page.goto(console.origin)
    steps = [[("not-connected", button(page, "Try again"))]]
    steps += [bucket_screens(page, go, console), data_screens(page, go, shop), script_screens(page, go)]
    steps += [app_screens(page, go), worker_screens(page, go), load_screens(page, go, shop), cluster_screens(page, go)]
    for name, landmark in (step for group in steps for step in group):
        expect(landmark.first).to_be_visible()
        expect(page.locator(".loading")).to_have_count(0)
        yield name


def bucket_screens(page, go, console):
    page.goto(console.url)
    yield "buckets", page.get_by_role("table")
    button(page, "New bucket").click()
    yield "new-bucket", page.get_by_role("dialog")
    confirm(page, "Cancel")
    go("/buckets/billing")
    yield "unlock", field(page, "Key or token")
    go("/buckets/nowhere")
    yield "no-bucket", page.get_by_text("No such bucket")
    go("/buckets/shop/access")
    yield "access", page.get_by_text("cart:1042")
    button(page, "New token").click()
    yield "new-token", page.get_by_role("dialog")
    confirm(page, "Cancel")
    go("/buckets/shop-copy/access")
    yield "disabled", button(page, "Enable bucket")


def data_screens(page, go, shop):
    go("/buckets/sandbox")
    yield "data-empty", page.get_by_text("No keys yet")
    button(page, "New key").click()
    yield "new-key", field(page, "Key")
    go("/buckets/shop")
    row(page, "stock:").click()
    yield "data", row(page, "tea")
    go("/buckets/shop/data/cart:1042")
    yield "value-json", page.locator(".token-name")
    go("/buckets/shop/data/logo.png")
    yield "value-image", page.get_by_alt_text("The value")
    tab(page, "Hex").click()
    yield "value-hex", field(page, "Hex dump")
    go("/buckets/shop/data/banner")
    field(page, "Value").fill("Free shipping on all orders.")
    shop.set("banner", "Free shipping on orders over 25 EUR.")
    yield "conflict", button(page, "Overwrite")
    go("/buckets/shop/scripts")
    yield "discard", page.get_by_role("dialog")
    confirm(page, "Discard")


def script_screens(page, go):
    yield "scripts", page.get_by_role("link", name="checkout")
    go("/buckets/shop/scripts/checkout")
    field(page, "Query").fill("cart=1042")
    button(page, "Run").click()
    yield "dry-run", page.get_by_text("Status 201")
    tab(page, "Call").click()
    yield "call", page.get_by_text("curl -L")
    tab(page, "Versions").click()
    yield "versions", page.get_by_text("Current", exact=True)
    page.get_by_role("button", name="Diff of version").click()
    yield "diff", page.locator(".diff")
    confirm(page, "Close")
    tab(page, "Failures").click()
    field(page, "Source").fill(CHECKOUT.replace("if not cart then", "if not cart"))
    button(page, "Save").click()
    yield "script-error", page.get_by_role("button", name="Go to line")
    field(page, "Source").fill(CHECKOUT)
    go("/buckets/shop/logs")
    yield "logs", page.get_by_text("restocked pot")


def app_screens(page, go):
    go("/buckets/shop/app")
    yield "no-app", page.get_by_text("No app is pushed")
    go("/buckets/rooms/app")
    field(page, "Path and query").fill("/api/bookings")
    button(page, "Send").click()
    yield "app", page.get_by_text("Status 200")
    go("/buckets/rooms/jobs")
    yield "jobs", button(page, "Retry receipt:77")
    button(page, "remind:blue").click()
    yield "job", page.get_by_role("dialog")
    confirm(page, "Close")


def worker_screens(page, go):
    go("/buckets/shop/queues")
    yield "queues", page.get_by_role("link", name="thumbnails")
    go("/buckets/shop/queues/mail")
    yield "queue", button(page, "Redrive order:1017")
    button(page, "order:1017").click()
    yield "dead-letter", page.get_by_role("dialog")
    confirm(page, "Close")
    go("/buckets/shop/locks")
    yield "locks", page.get_by_text("web-1:4711")
    go("/buckets/shop/locks/report")
    yield "lock", page.get_by_text("web-2:802")


def load_screens(page, go, shop):
    for name, route in (("load", "/load"), ("bucket-load", "/buckets/shop/load")):
        go(route)
        expect(page.get_by_text("Measuring")).to_be_visible()
        shop.call("POST", "/scripts/restock?sku=mug")
        expect(page.get_by_role("table")).to_be_visible()
        field(page, "Follow").uncheck()
        yield name, page.get_by_role("table")


def cluster_screens(page, go):
    go("/cluster")
    yield "cluster", page.locator(".legend", has_text="/s")
