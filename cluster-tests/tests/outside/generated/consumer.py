"""Uses the result of `openapi-python-client generate --path openapi.json --meta none --output-path generated`."""

import sys

from generated import AuthenticatedClient
from generated.api.default import count, get_key, list_keys, put_script, run_script, run_script_by_post, set_key
from generated.models import RunScriptArgs, RunScriptByPostArgs
from generated.types import File

TAKE = b"""
kvdb.incr("apples", -tonumber(kvdb.var.n))
kvdb.say('{"left":' .. kvdb.get("apples") .. '}')
"""

url, bucket = sys.argv[1:]
client = AuthenticatedClient(url, token="owner", headers={"Accept": "application/json"}, follow_redirects=True)

assert set_key.sync_detailed(bucket, "a/b c", client=client, body=File(b"\x00\xff")).status_code == 200
assert get_key.sync(bucket, "a/b c", client=client).payload.read() == b"\x00\xff"
assert get_key.sync(bucket, "missing", client=client).error.code == "key_not_found"

assert count.sync(bucket, "apples", client=client, body=2) == "2"
assert count.sync(bucket, "apples", client=client, body=3) == "5"
assert list_keys.sync(bucket, client=client) == ["a/b c", "apples"]

assert put_script.sync_detailed(bucket, "take", client=client, body=File(TAKE)).status_code == 200
args = RunScriptByPostArgs.from_dict({"n": 2})
assert run_script_by_post.sync(bucket, "take", client=client, args=args) == {"left": 3}
assert run_script.sync(bucket, "take", client=client, args=RunScriptArgs.from_dict({"n": 1})) == {"left": 2}
