"""A node's memory must follow its load, not the number of its host's cores."""

import re
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
from servers import Server, output, tool

CORES = 64
BUCKETS = ["one", "two", "three"]
# Release 0.6, which kept no modules, needs about 220 MiB. The bound is a quarter more.
MIB_MAX = 275
# Rust takes the lower of the affinity and the cgroup's quota, so the library also hides the cgroup.
FAKE_CORES = """
#define _GNU_SOURCE
#include <fcntl.h>
#include <sched.h>
#include <stdarg.h>
#include <string.h>
int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    CPU_ZERO_S(size, set);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, size, set);
    return 0;
}
int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return openat64(AT_FDCWD, strcmp(path, "/proc/self/cgroup") ? path : "/dev/null", flags, mode);
}
"""
SCRIPTS = {
    "records": "local all = {} for n = 1, 3000 do all[n] = {id = n, name = 'item' .. n} end return all",
    "read?readonly": "kvdb.print(#require('records'))",
    "write": "kvdb.incr('n', 1) kvdb.print(#require('records'))",
}


def start(stack: ExitStack, directory: Path) -> Server:
    library, node = directory / "cores.so", Server(directory / "node")
    compiler = (tool("cc"), f"-B{Path(tool('ld')).parent}", "-shared", "-fPIC", f"-DCORES={CORES}")
    output(*compiler, "-o", library, "-xc", "-", stdin=FAKE_CORES.encode())
    node.start_single_node(stack, env={"LD_PRELOAD": str(library)})
    node.wait_until_ready()
    return node


def thread_names(process: Path) -> list[str]:
    names = []
    for task in (process / "task").iterdir():
        # An idle thread may end at any time.
        with suppress(FileNotFoundError, ProcessLookupError):
            names.append((task / "comm").read_text().strip())
    return names


def call_scripts(http: httpx.Client) -> None:
    for n in range(2000):
        method, script = ("GET", "read") if n % 2 else ("POST", "write")
        assert http.request(method, f"/{BUCKETS[n % 3]}/scripts/{script}").text == "3000"


def test_one_client_leaves_little_memory_on_many_cores(tmp_path: Path) -> None:
    with ExitStack() as stack:
        node = start(stack, tmp_path)
        http, process = stack.enter_context(node.client()), Path(f"/proc/{node.process.pid}")
        assert thread_names(process).count("edge") >= CORES, "the node must see the fake cores"
        for bucket in BUCKETS:
            http.post("/", data={"id": bucket}).raise_for_status()
            for name, source in SCRIPTS.items():
                http.put(f"/{bucket}/scripts/{name}", content=source).raise_for_status()
        call_scripts(http)
        # The allocator takes ten seconds to return freed memory.
        time.sleep(12)
        mib = int(re.findall(r"RssAnon:\s+(\d+) kB", (process / "status").read_text())[0]) // 1024
        print(f"{mib} MiB of anonymous memory, {len(thread_names(process))} threads")
        assert mib <= MIB_MAX
