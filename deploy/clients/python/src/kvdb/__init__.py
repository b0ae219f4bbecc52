"""A client for KVdb that retries writes safely across nodes."""

from ._async import AsyncBucket, AsyncClient, AsyncIndex
from ._errors import KvdbError
from ._live import LiveState, LiveUpdate
from ._operations import BatchResult, Check, Delete, Get, Incr, Operation, Run, Set, Txn, TxnResult
from ._sync import Bucket, Client, Index
from ._tokens import TokenInfo
from ._values import ABSENT, NULL, Applied, Entry, IndexPage, IndexValue, Key, Response, Value, key_text
from ._watch import Change, WatchEvent

__all__ = [
    "ABSENT",
    "NULL",
    "Applied",
    "AsyncBucket",
    "AsyncClient",
    "AsyncIndex",
    "BatchResult",
    "Bucket",
    "Change",
    "Check",
    "Client",
    "Delete",
    "Entry",
    "Get",
    "Incr",
    "Index",
    "IndexPage",
    "IndexValue",
    "Key",
    "KvdbError",
    "LiveState",
    "LiveUpdate",
    "Operation",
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
