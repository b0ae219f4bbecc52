"""Every client passes the same table, directly and behind a proxy."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from runners import RUNNERS
from servers import start_proxies
from table import CASES, run_case


def each(cases):
    return pytest.mark.parametrize("case", cases, ids=[case["name"] for case in cases])


def run_everywhere(case, runners, cluster, options, certificates=None):
    """Runs the clients side by side, so that their timeouts overlap."""
    with ThreadPoolExecutor(len(runners)) as pool:
        names = case.get("runners", RUNNERS)
        runs = {name: pool.submit(run_case, case, runners[name], cluster, options, certificates) for name in names}
    if errors := {name: error for name, run in runs.items() if (error := run.exception())}:
        raise AssertionError(f"failed with {errors}") from next(iter(errors.values()))


@pytest.fixture(scope="module")
def nginx(stack, clusters, certificates, tmp_path_factory):
    upstreams = [node.address for node in clusters["forwarding"].nodes]
    return start_proxies(stack, tmp_path_factory.mktemp("proxies"), upstreams, certificates)["nginx"]


@each(CASES)
def test_case(case, runners, clusters):
    run_everywhere(case, runners, clusters[case.get("cluster", "default")], {})


@each([case for case in CASES if case.get("proxy")])
def test_case_behind_nginx(case, runners, clusters, nginx):
    run_everywhere(case, runners, clusters["forwarding"], {"urls": [nginx.url], "tls": {"ca": str(nginx.ca)}})
