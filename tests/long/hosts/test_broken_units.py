"""Tests on a real host that a dependent unit that fails after a task needs an operator until it runs."""

import json

from tests.support.cli_process import run_cli_command
from tests.support.real_hosts.dependent_services import add_dependent_services
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.small_cluster import open_small_cluster

_DROP_IN = "/etc/systemd/system/shop-worker.service.d/broken.conf"


def test_printed_commands_explain_and_start_a_broken_unit(rack, fast_home, monkeypatch):
    books = open_small_cluster(rack, "elasticsearch", 1)
    add_dependent_services(rack, "h1", "elasticsearch")
    broken = b"[Service]\nExecStartPre=/bin/false\nRestart=no\n"
    rack.run("h1", f"sudo install -D -m 644 /dev/stdin {_DROP_IN} && sudo systemctl daemon-reload", broken)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        operator.run("restart", "books", "--downtime", "--no-rehearse", "--yes", "--watch", code=1)
        operator.wait_for_output("shop-worker.service no longer works", "status", "books")
        (step,) = json.loads(run_cli_command(fast_home, "status", "books", "--json"))["summary"]["steps"]
        show, start, _ = step["commands"]
        assert "Failed to start shop-worker.service" in rack.run("h1", show)

        rack.run("h1", f"sudo rm {_DROP_IN} && sudo systemctl daemon-reload")
        rack.run("h1", start)
        operator.wait_for_output("is healthy", "status", "books")
