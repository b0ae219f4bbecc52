"""Packs and installs both clients, and runs each in a process that performs steps."""

import json
import os
import re
import select
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from http.server import SimpleHTTPRequestHandler
from pathlib import Path

from servers import child, kvdb, mock, tool

CHECKOUT = Path(__file__).resolve().parents[4]
RUNNERS = ["node", "chromium", "sync", "async"]
# Seconds for one step, which may be thousands of requests on a busy machine.
STEP_DEADLINE = 180


class Installation:
    """A project outside the checkout that depends on both packages."""

    def __init__(self, directory):
        assert os.environ.get("KVDB_TOOLS"), "set KVDB_TOOLS to the directory of .ci/setup/tools.sh"
        self.directory = directory / "project"
        self.env = {
            "PATH": f"{os.environ['KVDB_TOOLS']}/outside/node_modules/.bin:{os.environ['PATH']}",
            "HOME": str(directory),
            "PYTHONPATH": str(self.directory / "site"),
            "PYTHONDONTWRITEBYTECODE": "1",
            "npm_config_offline": "true",
            "npm_config_update_notifier": "false",
        }
        shutil.copytree(Path(__file__).parent / "drivers", self.directory)
        (self.directory / "package.json").write_text('{"private": true, "type": "module"}')
        tools = {"PATH": f"{Path(sys.executable).parent}:{self.env['PATH']}"}
        packed = self.run(CHECKOUT / "deploy/package/clients.sh", directory / "packages", env=tools)
        javascript, python = packed.splitlines()
        self.run("npm", "install", "--no-audit", javascript)
        pip, offline = (sys.executable, "-m", "pip", "--disable-pip-version-check"), ("--no-index", "--no-deps")
        self.run(*pip, "install", *offline, "--target", "site", python)

    def start(self, *command, env=None, **options):
        env = self.env | (env or {})
        return child(*command, env=env, cwd=self.directory, stdout=subprocess.PIPE, text=True, **options)

    def run(self, *command, env=None, quiet=False):
        with self.start(*command, env=env, stderr=subprocess.PIPE) as process:
            stdout, stderr = process.communicate(timeout=STEP_DEADLINE)
        assert process.returncode == 0 and not (quiet and stderr), f"{stdout}{stderr}\nfrom {command}"
        return stdout

    def python(self, *arguments, env):
        """Fails on any warning, such as one of an unclosed socket or a lost task."""
        warnings = ("-W", "always::ResourceWarning", "-W", "ignore:This process:DeprecationWarning")
        return self.run(sys.executable, *warnings, *arguments, env=env, quiet=True)

    def serve(self, folder=""):
        directory = self.directory / folder

        class Files(SimpleHTTPRequestHandler):
            def __init__(self, *args):
                super().__init__(*args, directory=directory)

            def log_message(self, *_):
                pass

        return mock(Files)


class Runner:
    def __init__(self, name, process):
        self.name, self.process = name, process
        self.is_busy = False

    def send(self, step):
        assert not self.is_busy, f"{self.name} has not finished an earlier step"
        self.is_busy = True
        print(json.dumps(step), file=self.process.stdin, flush=True)

    def has_replied(self, within=0):
        return is_readable(self.process.stdout, within)

    def receive(self):
        assert self.has_replied(STEP_DEADLINE), f"{self.name} did not reply"
        line = self.process.stdout.readline()
        assert line, f"{self.name} exited"
        self.is_busy = False
        return json.loads(line)

    def perform(self, step):
        self.send(step)
        return self.receive()


@contextmanager
def start_runner(name, installation, page):
    command = {
        "node": ("node", "node.mjs"),
        "chromium": (sys.executable, "chromium.py", tool("chromium"), page),
    }.get(name, (sys.executable, "python.py", name))
    with installation.start(*command, stdin=subprocess.PIPE) as process:
        runner = Runner(name, process)
        # A browser takes seconds to start, which must not count in the time of the first call.
        assert "error" not in runner.perform({"call": "close", "args": [], "client": {"urls": [page]}, "bucket": "b"})
        yield runner


def rust_driver():
    """`make test` builds it."""
    return kvdb().parent / "examples/client-driver"


@contextmanager
def start_rust():
    with child(rust_driver(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as process:
        yield Runner("rust", process)


class Command(ExitStack):
    """Performs steps with the `kvdb` command. It stands for its latest process when a mock sends a signal."""

    name = "command"

    def __init__(self):
        super().__init__()
        self.process, self.latest = self, None

    def send_signal(self, number):
        self.latest.send_signal(number)

    def start(self, client, *arguments):
        # With a single URL, most commands make one attempt.
        urls = client["urls"] * (2 if len(client["urls"]) == 1 else 1)
        env = {"PATH": os.environ["PATH"], "KVDB_URL": ",".join(urls), "KVDB_KEY": client["key"]}
        env |= {"KVDB_CA": client["tls"]["ca"]} if client.get("tls") else {}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.latest = self.enter_context(child(kvdb(), *arguments, env=env, text=True, **pipes))

    def finish(self):
        stdout, stderr = self.latest.communicate(timeout=STEP_DEADLINE)
        if self.latest.returncode == 0:
            return {"value": json.loads(stdout or "null")}
        applied = {1: "no", 3: "no", 4: "unknown"}.get(self.latest.returncode)
        assert applied, stderr
        if status := re.search(r"script.* (\d{3})\b", stderr):
            return {"value": {"status": int(status[1]), "applied": applied}}
        return {"error": {"applied": applied, "message": stderr}}

    def perform(self, step):
        client, bucket, options = step["client"], step["bucket"], step.get("options", {})
        match [step["call"], *step.get("args", [])]:
            case ["incr", key, 1]:
                self.start(client, "incr", bucket, key)
            case ["run", name, _]:
                self.start(client, "script", "run", bucket, name)
            case ["lock", name]:
                flags = ["--ttl", f"{options.get('ttl', 15)}s", *(["--unattended"] if "unattended" in options else [])]
                self.start(client, "lock", bucket, name, *flags, "--", "sh", "-c", "echo $KVDB_LOCK_TOKEN $$; exec cat")
                assert is_readable(self.latest.stdout, STEP_DEADLINE)
                if line := self.latest.stdout.readline():
                    token, pid = map(int, line.split())
                    self.block = os.pidfd_open(pid)
                    self.callback(os.close, self.block)
                    return {"value": {"token": token}}
            case ["held"]:
                return {"value": not is_readable(self.block, 0)}
            case ["lost"]:
                return {"value": is_readable(self.block, STEP_DEADLINE)}
            case ["close"]:
                return self.close()
            case call:
                assert call == ["leave"], f"the command cannot perform {call}"
        return self.finish()


def is_readable(file, within):
    return bool(select.select([file], [], [], within)[0])
