"""Watches are neither buffered nor cut."""

import pytest
from data import events


def next_change(stream):
    return next((name, data) for name, data in stream if name not in ("at", "commit"))


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
def test_each_event_arrives_before_the_next_write(route, http, bucket, http2):
    with route.client(http2=http2) as watcher, watcher.stream("GET", f"/{bucket}/?watch&prefix=a") as response:
        assert response.headers["content-type"].startswith("text/event-stream")
        stream = events(response.iter_lines())
        assert next(stream)[0] == "at"
        assert http.put(f"/{bucket}/other", content="filtered").status_code == 200
        for value in ("one", "two\nlines", "v" * 100_000):
            revision = int(http.put(f"/{bucket}/a", content=value).headers["x-kvdb-revision"])
            name, data = next_change(stream)
            assert (name, data["key"], data["value"], data["revision"]) == ("set", "a", value, revision)
        assert http.delete(f"/{bucket}/a").status_code == 200
        name, data = next_change(stream)
        assert (name, data["key"]) == ("delete", "a")


def test_resume(http, bucket):
    revision = http.put(f"/{bucket}/seen", content="one").headers["x-kvdb-revision"]
    assert http.put(f"/{bucket}/missed", content="two").status_code == 200
    with http.stream("GET", f"/{bucket}/?watch", headers={"Last-Event-ID": revision}) as response:
        assert next_change(events(response.iter_lines()))[1]["key"] == "missed"


def test_idle_watch_stays_open(idle_watches, route_name, http):
    bucket, stream = idle_watches[route_name]
    # The second marker comes after ten idle seconds.
    assert [next(stream)[0], next(stream)[0]] == ["at", "at"]
    assert http.put(f"/{bucket}/late", content="one").status_code == 200
    assert next_change(stream)[1]["key"] == "late"


def test_log_entries_arrive_and_resume(route, http, bucket):
    assert http.put(f"/{bucket}/scripts/say?readonly", content="print(kvdb.var.word)").status_code == 200
    resume = {}
    for word in ("one", "two"):
        path = f"/-/buckets/{bucket}/logs?follow"
        with route.client() as reader, reader.stream("GET", path, headers=resume) as response:
            assert http.get(f"/{bucket}/scripts/say", params={"word": word}).status_code == 200
            lines = response.iter_lines()
            assert f'"message":"{word}"' in next(line for line in lines if '"kind":"log"' in line)
            resume = {"Last-Event-ID": next(line for line in lines if line.startswith("id: "))[4:]}
