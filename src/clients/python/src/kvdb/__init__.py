"""A client for KVdb that retries writes safely across nodes."""

from ._async import AsyncBucket, AsyncClient, AsyncIndex, AsyncLease, AsyncQueue
from ._coordination import Allowance, DeadLetter, Holder, Job, Pushed, QueueCounts
from ._errors import KvdbError
from ._headers import Headers
from ._live import LiveState, LiveUpdate
from ._operations import BatchResult, Check, Delete, Expire, Get, Incr, Operation, Run, Set, Txn, TxnResult
from ._sync import Bucket, Client, Index, Lease, Queue
from ._tokens import TokenInfo
from ._values import ABSENT, NULL, Applied, Entry, IndexPage, IndexValue, Key, Response, Value, key_text
from ._watch import Change, WatchEvent
from ._worker import Defer

__all__ = [
    "ABSENT",
    "NULL",
    "Allowance",
    "Applied",
    "AsyncBucket",
    "AsyncClient",
    "AsyncIndex",
    "AsyncLease",
    "AsyncQueue",
    "BatchResult",
    "Bucket",
    "Change",
    "Check",
    "Client",
    "DeadLetter",
    "Defer",
    "Delete",
    "Entry",
    "Expire",
    "Get",
    "Headers",
    "Holder",
    "Incr",
    "Index",
    "IndexPage",
    "IndexValue",
    "Job",
    "Key",
    "KvdbError",
    "Lease",
    "LiveState",
    "LiveUpdate",
    "Operation",
    "Pushed",
    "Queue",
    "QueueCounts",
    "Response",
    "Run",
    "Set",
    "TokenInfo",
    "Txn",
    "TxnResult",
    "Value",
    "WatchEvent",
    "key_text",
]

# So that `help` and tracebacks show `kvdb.Entry`, not `kvdb._values.Entry`.
for _name in __all__:
    if isinstance(_member := globals()[_name], type):
        _member.__module__ = __name__
