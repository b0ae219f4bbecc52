"""Finds the differences between what two nodes did, apart from those that two runs of one binary would have."""

import re
import time
from dataclasses import dataclass

from servers import wait_for

# Only their presence is compared. Revisions drift if just one node accepts a write, and added fields change lengths.
VOLATILE = re.compile(
    r".*/(date|content-length|x-kvdb-request-id|request_id|(x-kvdb-)?revision|(string )?(if_)?version)"
)
RANDOM = {
    "UUID": re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}"),
    "SALT AND HASH": re.compile(r"(?<=p=\d\$)[\w+/]{22}\$[\w+/]{43}"),
    "TOKEN": re.compile(r"(?<=^string )[\w-]{22}\.[\w-]{43}$"),
    "MARKER": re.compile(r"(?<=secret-KEY-)[0-9a-f]{32}"),
    "VERSION": re.compile(r"(?<=has version )\d+"),
}
UNIX_TIME = re.compile(r"(?:number )?([12]\d{9})(\d{3}|\.\d+)?")


@dataclass
class Difference:
    case: str
    place: str
    old: object
    new: object

    def __str__(self):
        return f"{self.case}\n    {self.place}: {self.old!r:.300} became {self.new!r:.300}"


def masked(value):
    if isinstance(value, str):
        for name, pattern in RANDOM.items():
            value = pattern.sub(name, value)
    return type(value), value


def same_time(old, new, seconds):
    """Whether both are Unix times in one unit, and differ only because the nodes ran one after the other."""
    old, new = UNIX_TIME.fullmatch(str(old)), UNIX_TIME.fullmatch(str(new))
    return old and new and bool(old[2]) == bool(new[2]) and abs(int(new[1]) - int(old[1])) <= seconds + 1


def changes(place, old, new, seconds):
    """Yields (place, old, new). A map may gain entries, but a list may not."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name, value in old.items():
            if name in new:
                yield from changes(f"{place}/{name}", value, new[name], seconds)
            else:
                yield f"{place}/{name}", value, "(missing)"
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for n, pair in enumerate(zip(old, new, strict=True)):
            yield from changes(f"{place}/{n}", *pair, seconds)
    elif repr(old) != repr(new) and not (
        VOLATILE.fullmatch(place) or masked(old) == masked(new) or same_time(old, new, seconds)
    ):
        yield place, old, new


def succeeded(case, response):
    """An error status is a success if it is what the function was called for."""
    chosen = case.label.startswith(("kvdb.abort(", "kvdb.exit(", "kvdb.respond("))
    return response["status"] < (500 if chosen else 400)


def compare(case, release, candidate):
    """Runs a case on both nodes. Returns the release's responses and the differences."""

    def in_one_second():
        both = release.observe(case), candidate.observe(case)
        clocks = {responses[0]["headers"].get("x-clock") for responses, _ in both} - {None}
        return len(clocks) < 2 and both

    start = time.monotonic()
    (olds, old_stored), (news, new_stored) = wait_for(f"two runs of {case.label} in one second", in_one_second)
    seconds = time.monotonic() - start
    found = []
    for n, (old, new) in enumerate(zip(olds, news, strict=True)):
        if not succeeded(case, old):
            # What the candidate has newly written makes the rest incomparable. A replay writes nothing.
            if new["headers"].get("x-kvdb-applied") == "yes" and "idempotency-replayed" not in new["headers"]:
                break
        elif old["status"] != new["status"]:
            found.append((f"response {n}/status", old["status"], (new["status"], candidate.failure(new))))
            # What is stored differs for the same reason.
            if new_stored is None:
                break
        else:
            found += changes(f"response {n}", old, new, seconds)
    else:
        found += changes("stored", old_stored, new_stored, seconds)
    return olds, [Difference(case.label, *change) for change in found]
