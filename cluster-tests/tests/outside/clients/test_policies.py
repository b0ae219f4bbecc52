"""What a stranger can do after a client has created or changed a policy, for every combination of its keys."""

import json
import re
import uuid
from itertools import product

import pytest
from runners import RUNNERS
from servers import Cluster

ABSENT = object()
KEYS = {"secret_key": "S", "write_key": "W", "read_key": "R"}
FLAGS = [
    {},
    {"open_reads": True},
    {"open_writes": True},
    {"open_reads": False, "open_writes": False},
    {"open_reads": False, "open_writes": True},
]
EVERYTHING = {"read", "write", "own"}


def policies():
    for flags, *values in product(FLAGS, *([ABSENT, "", None, key] for key in KEYS.values())):
        yield {name: value for name, value in zip(KEYS, values, strict=True) if value is not ABSENT} | flags


def camel_case(policy):
    return {re.sub("_(.)", lambda match: match[1].upper(), name): value for name, value in policy.items()}


def contradicts_itself(policy):
    return any(policy.get(f"{access}_key") and policy.get(f"open_{access}s") for access in ("read", "write"))


def after_creation(policy):
    """Returns a stranger's rights, or None if there must be no bucket."""
    if any(not policy[name] for name in KEYS if name in policy) or contradicts_itself(policy):
        return None
    writes = policy.get("open_writes", False)
    if "secret_key" in policy:
        reads = policy.get("open_reads", writes and "read_key" not in policy)
        return {right for right, is_open in [("read", reads), ("write", writes)] if is_open}
    match "write_key" in policy, "read_key" in policy:
        case True, True:
            return set()
        case True, False:
            return {"read"} if policy.get("open_reads") else None
        case False, True:
            return {"write"} if writes else None
    # Without any key, nobody could use what a flag has closed. Opening only reads closes writes.
    return None if False in policy.values() or policy.keys() == {"open_reads"} else EVERYTHING


def after_change(policy):
    """The same for a bucket that had all three keys. None if the change must be rejected."""
    if not policy.get("secret_key", "kept"):
        return None
    rights = set()
    for access in ("read", "write"):
        is_removed, flag = not policy.get(f"{access}_key", "kept"), policy.get(f"open_{access}s")
        if flag is None if is_removed else flag:
            return None
        rights |= {access} if flag else set()
    return rights


def rights_of_a_stranger(http, bucket):
    """None if there is no such bucket."""
    responses = {
        "write": http.put(f"/{bucket}/k", content="1"),
        "read": http.get(f"/{bucket}/k"),
        "own": http.put(f"/{bucket}/scripts/s", content="return"),
    }
    if responses["write"].status_code == 404:
        return None
    assert {response.status_code for response in responses.values()} <= {200, 401, 403, 404}
    return {right for right, response in responses.items() if response.status_code in (200, 404)}


@pytest.fixture(scope="module")
def http(single_nodes):
    with single_nodes["http"].client() as http:
        yield http


@pytest.mark.parametrize("name", RUNNERS)
def test_every_combination_of_keys(name, runners, single_nodes, http):
    defaults = {"client": {"urls": [single_nodes["http"].url]}, "bucket": "b"}

    def succeeds(**step):
        error = runners[name].perform(defaults | step).get("error")
        assert not error or (error.get("code"), error.get("applied")) == ("invalid", "no"), error
        return not error

    def create(policy):
        bucket = uuid.uuid4().hex
        is_created = succeeds(call="createBucket", options={"id": bucket, **camel_case(policy)})
        rights = rights_of_a_stranger(http, bucket)
        assert is_created == (rights is not None), policy
        return bucket, rights

    def change(policy):
        bucket, _ = create(KEYS)
        options = {"key": "S", "body": json.dumps(policy), "headers": {"content-type": "application/json"}}
        is_changed = succeeds(call="request", args=["PATCH", f"/{bucket}"], options=options)
        rights = rights_of_a_stranger(http, bucket)
        assert is_changed or not rights, policy
        return rights if is_changed else None

    wrong = []
    for policy in policies():
        if (rights := create(policy)[1]) != after_creation(policy):
            wrong.append(f"created with {policy}: {rights}")
        if policy and (rights := change(policy)) != after_change(policy):
            wrong.append(f"changed with {policy}: {rights}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("name", RUNNERS)
def test_the_admin_key_creates_a_bucket_where_that_is_needed(name, runners, guarded):
    def create(**client):
        step = {"call": "createBucket", "options": {"id": name, "secretKey": "S"}, "bucket": "b"}
        return runners[name].perform(step | {"client": {"urls": [guarded.url], **client}})

    assert create()["error"]["status"] == 403
    assert create(key="admin") == {"value": name}


@pytest.fixture(scope="module")
def guarded(stack, tmp_path_factory):
    options = ("--create-buckets", "admin", "--admin-key", "admin")
    cluster = Cluster(stack, tmp_path_factory.mktemp("guarded"), *options, nodes=1)
    cluster.wait_until_ready()
    return cluster.leader
