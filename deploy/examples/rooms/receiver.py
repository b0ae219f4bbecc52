"""Stands in for a payment service and a mail service, and prints what they get. It checks no key or signature."""

from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qs

ADDRESS = ("127.0.0.1", 7490)
STATUS_BY_CARD = {"tok_declined": 402, "tok_unclear": 400}

# By idempotency key. A real service stores each in the same transaction as the charge.
outcomes: dict[str, int] = {}


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(errors="replace")
        key, card = self.headers.get("Idempotency-Key", ""), parse_qs(body).get("source", [""])[0]
        if not key:
            status, note = 400, "no Idempotency-Key"
        elif key in outcomes:
            status, note = outcomes[key], "a repeat, so nothing is done again"
        else:
            outcomes[key] = STATUS_BY_CARD.get(card, 200)
            # The worst case for a sender: the card is charged, but the response does not say so.
            status, note = 503 if card == "tok_busy" else outcomes[key], "new"
        print(f"{self.path} {body!r} key={key[:8]}: {status}, {note}", flush=True)
        self.send_response_only(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


if __name__ == "__main__":
    with HTTPServer(ADDRESS, Receiver) as server, suppress(KeyboardInterrupt):
        print(f"listening on {ADDRESS[0]}:{ADDRESS[1]}", flush=True)
        server.serve_forever()
