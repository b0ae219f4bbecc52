"""A client for KVdb that retries writes safely across nodes."""

from ._async import AsyncBucket, AsyncClient
from ._errors import KvdbError
from ._operations import BatchResult, Check, Delete, Get, Incr, Operation, Run, Set, Txn, TxnResult
from ._sync import Bucket, Client
from ._values import ABSENT, Applied, Entry, Key, Response, Value, key_text
from ._watch import Change, WatchEvent

__all__ = [
    "ABSENT",
    "Applied",
    "AsyncBucket",
    "AsyncClient",
    "BatchResult",
    "Bucket",
    "Change",
    "Check",
    "Client",
    "Delete",
    "Entry",
    "Get",
    "Incr",
    "Key",
    "KvdbError",
    "Operation",
    "Response",
    "Run",
    "Set",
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
