"""All three clients follow the same rules for retries, failover, leases and queues, and so does the command."""

from runners import RUNNERS, Command, start_rust
from table import RULES
from test_cases import each, run_everywhere


@each(RULES)
def test_rule(case, runners, clusters, certificates):
    names = [*case.get("runners", RUNNERS), "rust", *(["command"] if case.get("command") else [])]
    options, tls = ({"tls": {"ca": str(certificates.ca)}}, certificates) if case.get("tls") else ({}, None)
    with start_rust() as rust:
        everyone = runners | {"rust": rust, "command": Command()}
        run_everywhere(case | {"runners": names}, everyone, clusters[case.get("cluster", "default")], options, tls)
