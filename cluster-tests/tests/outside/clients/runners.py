"""Packs and installs both clients, and runs each in a process that performs steps."""

import json
import os
import select
import shutil
import subprocess
import sys
from contextlib import contextmanager
from http.server import SimpleHTTPRequestHandler
from pathlib import Path

from servers import child, mock, tool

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

    def serve(self):
        directory = self.directory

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
        return bool(select.select([self.process.stdout], [], [], within)[0])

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
        "node": ("node", "--experimental-websocket", "node.mjs"),
        "chromium": (sys.executable, "chromium.py", tool("chromium"), page),
    }.get(name, (sys.executable, "python.py", name))
    with installation.start(*command, stdin=subprocess.PIPE) as process:
        yield Runner(name, process)
