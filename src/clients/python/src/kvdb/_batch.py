"""Batches that resume after a failure."""

import os
import secrets
import warnings
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

from ._call import Call, Request
from ._effects import Emit, Lines, Sleep, Stream
from ._encoding import decode_field, encode_json, parse_wire, to_bytes
from ._errors import Failure, KvdbError, rejection
from ._headers import Headers
from ._nodes import Nodes
from ._operations import BatchResult, Operation, Run, Txn, decode_result, decode_transaction, encode, only_reads
from ._receipts import Outcome, begin_script, end_script
from ._values import Applied, Response

LINES_MAX = 1000
BYTES_MAX = 1 << 20
# As the last response, these errors guarantee that no later line ran.
ENDINGS = ("no_leader", "rate_limited", "bucket_not_found")
HEADERS = {"content-type": "application/jsonl", "x-kvdb-resumable": "true"}

BatchLine = Operation | Txn | Run
# Each line with its text, and the running jobs whose receipts it has.
Pending = deque[tuple[BatchLine, bytes, list[Outcome]]]


class Progress:
    """How far a batch has come. Like a coroutine, it warns if it is dropped before it has started."""

    def __init__(self) -> None:
        self.started = self.wrote = False
        self.finished = self.pid = 0

    def __del__(self) -> None:
        if not self.started:
            message = "a batch was never iterated, so nothing was sent: loop over its results"
            warnings.warn(message, RuntimeWarning, stacklevel=2)

    def record(self, result: BatchResult) -> None:
        self.finished += 1
        self.wrote |= result.applied != "no"

    def check_process(self) -> None:
        """A child has copies of the parent's results and idempotency keys, so both would claim the same writes."""
        if self.pid != os.getpid():
            raise KvdbError("invalid", "only the process that started a batch can continue it", applied="unknown")

    def ending(self, error: KvdbError) -> KvdbError:
        """Reports the outcome of the whole batch. After a part was applied, neither "no" nor "yes" would be true."""
        kept = ", and earlier lines are not undone" if self.wrote else ""
        message = f"the batch ended at line {self.finished + 1}{kept}: {error.message}"
        ending = KvdbError(error.code, message, error.status, response=error.response, reason=error.reason)
        ending.applied = "unknown" if self.wrote else error.applied
        return ending


def run_batch(nodes: Nodes, request: Request, lines: Iterable[BatchLine], progress: Progress) -> Stream[BatchResult]:
    """Sends the lines in chunks, each after the one before is complete."""
    progress.started, progress.pid = True, os.getpid()
    pending: Pending = deque()
    try:
        for chunk in chunks(lines):
            if chunk is None:
                yield Sleep(0)
            else:
                pending = chunk
                yield from send_chunk(nodes, request, pending, progress)
    except KvdbError as error:
        # Every line that was sent gets a result.
        for _, _, outcomes in pending:
            end_script(outcomes, error)
            yield Emit(BatchResult(error.status, error.applied, error=error))
        raise progress.ending(error) from error.__cause__


def chunks(lines: Iterable[BatchLine]) -> Iterator[Pending | None]:
    """Also yields `None` after each line, so that a slow input does not block the event loop.

    If a line is invalid or the input raises, the lines before it still form a chunk.
    """
    chunk: Pending = deque()
    size = 0
    try:
        for line in lines:
            fields = encode(line)
            if not only_reads(line):
                fields.setdefault("idempotency_key", secrets.token_hex(16))
            text = encode_json(fields) + b"\n"
            if len(chunk) == LINES_MAX or (chunk and size + len(text) > BYTES_MAX):
                yield chunk
                chunk, size = deque(), 0
            # A copy, because a generator may reuse its list.
            copy = replace(line, operations=list(line.operations)) if isinstance(line, Txn) else line
            chunk.append((copy, text, begin_script(text, to_bytes(line.body or b"")) if isinstance(line, Run) else []))
            size += len(text)
            yield None
    except Exception as cause:
        if chunk:
            yield chunk
        code, message = (cause.code, cause.message) if isinstance(cause, KvdbError) else ("invalid", repr(cause))
        raise KvdbError(code, message) from cause
    if chunk:
        yield chunk


def send_chunk(nodes: Nodes, request: Request, pending: Pending, progress: Progress) -> Stream[BatchResult]:
    """After a failure, resends from the first line without a result. Lines that already ran are replayed."""
    request = replace(request, headers=HEADERS, idempotency_key=False, line_keys="generated")
    if any(line.idempotency_key is not None for line, _, _ in pending):
        request.line_keys = "supplied"
    call = Call(nodes, request)
    while pending:
        progress.check_process()
        try:
            request.body = b"".join(text for _, text, _ in pending)
            yield from call.open()
            yield from read_results(call, pending, progress)
        except Failure as failure:
            if pending:
                yield from call.recover(failure)


def read_results(call: Call, pending: Pending, progress: Progress) -> Stream[BatchResult]:
    """Removes each line from `pending` as its result arrives."""
    lines = Lines()
    while (text := (yield from lines.next())) is not None and pending:
        response = parse_wire(text)
        failure = rejection(int(response["status"]), response["error"]) if "error" in response else None
        if failure and (failure.retry != "never" or failure.code in ENDINGS):
            is_last = (yield from lines.next()) is None
            if len(pending) > 1 and not (is_last and failure.code in ENDINGS):
                failure.applied = "unknown"
            raise failure
        applied = call.applied if response["applied"] == "no" else response["applied"]
        result = decode_line(pending[0][0], response, applied)
        _, _, outcomes = pending.popleft()
        if isinstance(ending := result.error or result.value, Response | KvdbError):
            end_script(outcomes, ending)
        call.progress()
        progress.record(result)
        yield Emit(result)
        progress.check_process()
    if pending:
        raise Failure("connection", "the batch's response ended early: check any proxy")


def decode_line(line: BatchLine, response: dict[str, Any], applied: Applied) -> BatchResult:
    status = int(response["status"])
    if "error" in response:
        failure = rejection(status, response["error"])
        return BatchResult(status, applied, error=failure.error(applied))
    if isinstance(line, Run):
        headers = {"content-type": "text/plain", **response.get("headers", {})}
        if "revision" in response:
            headers["x-kvdb-revision"] = response["revision"]
        if response.get("replayed"):
            headers["idempotency-replayed"] = "true"
        body = to_bytes(decode_field(response, "body") or b"")
        return BatchResult(status, applied, Response(status, Headers(headers, "utf-8"), body, applied))
    if "results" not in response:
        raise Failure("unexpected_response", f"a line has status {status} and no results")
    if isinstance(line, Txn):
        return BatchResult(status, applied, decode_transaction(line, response))
    return BatchResult(status, applied, decode_result(line, response["results"][0]))
