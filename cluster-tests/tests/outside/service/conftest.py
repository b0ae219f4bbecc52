import os
import sys
from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("servers")

from servers import kvdb, output  # noqa: E402


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def shell(tmp_path):
    """Returns a function that runs commands as a reader of the manual would, with `kvdb` and the client installed."""
    (tmp_path / "kvdb").symlink_to(kvdb())
    variables = [
        f"PATH={tmp_path}:{sys.prefix}/bin:{os.environ['PATH']}",
        f"PYTHONPATH={':'.join(sys.path)}",
        f"HOME={tmp_path}",
        *("PYTHONDONTWRITEBYTECODE=1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", "KVDB_KEY=S", "KVDB_ADMIN_KEY=admin"),
    ]

    def run(node, commands):
        command = ("env", "-C", tmp_path, *variables, f"KVDB_URL={node.url}", "bash", "-ec", commands)
        return output(*command, timeout=120).decode().strip()

    return run
