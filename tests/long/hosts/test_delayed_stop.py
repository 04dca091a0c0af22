"""SSH to a host fails just when its node is to stop, and another node leaves the cluster meanwhile."""

import time

from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.upgrades import fetch_start_times

_OUTAGE_S = 40
# The first stop never runs. It ends all SSH sessions instead, and the server stays down for a while.
_BLOCK_FIRST_STOP = f"""
sudo install -m 755 /dev/stdin /usr/local/bin/sudo <<'END'
#!/bin/sh
case "$*" in *" stop opensearch.service")
    if mkdir /tmp/blocked 2>/dev/null; then
        /usr/bin/sudo systemd-run -q sh -c 'systemctl stop ssh; sleep {_OUTAGE_S}; systemctl start ssh'
        sleep 0.5
        kill -9 $(/usr/bin/sudo ss -Htnp sport = :22 | grep -o 'pid=[0-9]*' | cut -c 5-) 2>/dev/null
        exit 255
    fi
esac
exec /usr/bin/sudo "$@"
END
"""


def wait_for_blocked_host(books: BooksCluster, host: str) -> None:
    deadline_s = time.monotonic() + 300
    while books.rack.run_ssh(host, "true").returncode == 0:
        assert time.monotonic() < deadline_s, "the stop was never sent"
        time.sleep(0.2)


def test_delayed_stop_waits_for_the_node_that_has_left(rack, tmp_path, fast_home, monkeypatch):
    books = create_fake_cluster(rack, tmp_path, prepare=_BLOCK_FIRST_STOP)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        started = fetch_start_times(books)
        operator.run("restart", "books", "--node", "h1", "--no-rehearse")
        wait_for_blocked_host(books, "h1")
        rack.run("h2", "/usr/bin/sudo systemctl stop opensearch")
        rack.wait_for_ssh("h1")
        task = operator.wait_for(lambda task: task["status"] != "RUNNING" or "h2" in str(task["waits"]))
        assert rack.run("h1", "systemctl is-active opensearch || true").strip() == "active"
        assert task["status"] == "RUNNING"

        rack.run("h2", "/usr/bin/sudo systemctl start opensearch")
        assert operator.wait_for(lambda task: task["status"] != "RUNNING")["status"] == "SUCCESS"
        assert fetch_start_times(books)["h1"] != started["h1"]
