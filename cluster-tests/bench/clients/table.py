"""Prints the CPU times, and compares their ratios with the targets."""

from statistics import median

from paired import say

# For each runtime, client and work: the microseconds per item in each round.
Times = dict[tuple[str, str, str], list[float]]

OURS = "KVdb"
# The targets are relative to this release.
RELEASE = "0.9"
CALLS = ("read", "write", "script")
# A name, a runtime, the works of which the worst counts, the client and work to divide by, the limit and the aim.
TARGETS: list[tuple[str, str, tuple[str, ...], str, str | None, float, float]] = [
    (f"call ÷ {RELEASE}", "Python", CALLS, RELEASE, None, 0.6, 0.2),
    (f"call ÷ {RELEASE}", "asyncio", CALLS, RELEASE, None, 0.6, 0.2),
    ("call ÷ node:http", "Node", CALLS, "node:http", None, 4, 2),
    (f"list ÷ {RELEASE}", "Python", ("list",), RELEASE, None, 0.6, 0.3),
    (f"list ÷ {RELEASE}", "asyncio", ("list",), RELEASE, None, 0.6, 0.3),
    (f"list ÷ {RELEASE}", "Node", ("list",), RELEASE, None, 0.6, 0.3),
    ("watch with timeout ÷ without", "Python", ("watch_timeout",), OURS, "watch", 1.3, 1),
    ("watch with timeout ÷ without", "asyncio", ("watch_timeout",), OURS, "watch", 1.3, 1),
]


def ratios(ours: list[float], other: list[float]) -> list[float]:
    return [one / two for one, two in zip(ours, other, strict=True)]


def print_times(times: Times) -> None:
    for runtime in dict.fromkeys(key[0] for key in times):
        clients, works = (dict.fromkeys(key[at] for key in times if key[0] == runtime) for at in (1, 2))
        say(f"\n{runtime:<14}" + "".join(f"{client:>18}" for client in clients))
        for work in works:
            say(f"{work:<14}" + "".join(f"{cell(times, runtime, client, work):>18}" for client in clients))


def cell(times: Times, runtime: str, client: str, work: str) -> str:
    if not (own := times.get((runtime, client, work))):
        return "-"
    ratio = "" if client == OURS else f" ({median(ratios(times[runtime, OURS, work], own)):.2f})"
    return f"{median(own):.1f}{ratio}"


def print_targets(times: Times) -> None:
    say(f"\n{'':<38}{'ratio':>6}{'range':>15}{'required':>14}{'aim':>12}")
    for name, runtime, works, client, other, required, aim in TARGETS:
        rounds = (ratios(times[runtime, OURS, work], times[runtime, client, other or work]) for work in works)
        worst = max(rounds, key=median)
        ratio, spread = median(worst), f"{min(worst):.2f} to {max(worst):.2f}"
        verdicts = "".join(f"{limit:>8.1f} {'ok' if ratio <= limit else 'short':<5}" for limit in (required, aim))
        say(f"{f'{runtime} {name}':<38}{ratio:>6.2f}{spread:>15}{verdicts}".rstrip())
