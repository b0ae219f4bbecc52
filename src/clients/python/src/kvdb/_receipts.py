"""Notices scripts that were given the receipt of a running job, so that a worker does not acknowledge a refused one.

The jobs are those of all clients, because a handler may call its script with another.
"""

from ._errors import KvdbError
from ._values import Response


class Outcome:
    """What became of the last script call with a job's receipt."""

    def __init__(self, receipt: str) -> None:
        # The job's ID may be escaped in a request. The rest is unique too, and has only digits and dashes.
        self.receipt, self.stamp = receipt, receipt.rpartition(".")[2].encode()
        self.refusal: KvdbError | None = None


RUNNING: set[Outcome] = set()


def begin_script(*parts: bytes) -> list[Outcome]:
    """Returns the jobs whose receipts are in a request. They count as refused until `end_script` says otherwise."""
    outcomes = [outcome for outcome in RUNNING.copy() if any(outcome.stamp in part for part in parts)]
    for outcome in outcomes:
        outcome.refusal = KvdbError("aborted", "the handler did not wait for the script that has the job's receipt")
    return outcomes


def end_script(outcomes: list[Outcome], result: Response | KvdbError) -> None:
    for outcome in outcomes:
        outcome.refusal = refusal_of(result)


def note_settled(receipt: str) -> None:
    """The handler has decided about its job itself."""
    for outcome in RUNNING.copy():
        if outcome.receipt == receipt:
            outcome.refusal = None


def refusal_of(result: Response | KvdbError) -> KvdbError | None:
    """Returns None if the call was applied."""
    if result.applied == "yes":
        return None
    if isinstance(result, KvdbError):
        return result
    message = result.text[:1000] or f"status {result.status}"
    return KvdbError("http_error", message, result.status, result.applied, result)
