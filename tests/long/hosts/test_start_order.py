"""The first enrolled Elasticsearch node has no seed hosts, and rejoins after five full-cluster restarts in a row."""

import json
import shlex
import sqlite3
from contextlib import closing

from tests.support.real_hosts.default_elasticsearch import SETTINGS, TARGET, VERSION, open_enrolled_cluster
from tests.support.real_hosts.default_operator import adopt_with_printed_account, fetch_findings
from tests.support.real_hosts.upgrades import fetch_node_versions, fetch_start_times, open_shelves

_RESTART = ("restart", "books", "--downtime")
_DELAY_START = r"""
set -e
sudo mkdir -p /etc/systemd/system/elasticsearch.service.d
printf '[Service]\nExecStartPre=/bin/sleep 20\n' | sudo tee /etc/systemd/system/elasticsearch.service.d/slow.conf
sudo systemctl daemon-reload
"""


def remove_stored_start_order(home):
    """Make the stored plans look like those of an earlier release."""
    with closing(sqlite3.connect(home / "shardlift.db")) as database, database:
        assert database.execute("UPDATE task SET plan = json_remove(plan, '$.starts_first')").rowcount


def build_host_command(rack):
    ssh = shlex.join(["ssh", "-F", str(rack.home / "ssh_config")])
    return shlex.join(["/bin/sh", "-c", f'{ssh} "$SHARDLIFT_NODE" sudo systemctl "$SHARDLIFT_ACTION" elasticsearch'])


def test_first_enrolled_node_rejoins_after_five_full_cluster_restarts(rack, fast_home, monkeypatch):
    books = open_enrolled_cluster(rack)

    def restart_cluster(version, *command):
        before = fetch_start_times(books)
        operator.run(*command, "--watch")
        task = json.loads(operator.run("task", "show", "books", "--json"))
        assert (task["status"], task["execute_times"]) == ("SUCCESS", 1)
        assert fetch_node_versions(books) == [version] * len(books.hosts)
        started = fetch_start_times(books)
        assert all(started[name] != before[name] for name in books.hosts)
        assert min(started, key=started.get) == "h1"
        assert shelves.fetch_documents() == documents
        assert not any(shelves.request("GET", "/_cluster/settings").values())
        rack.run("h1", f"sudo cat {SETTINGS} | grep -c ^discovery.seed_hosts | grep -x 0")

    with open_shelves(books) as shelves:
        shelves.populate()
        documents = shelves.fetch_documents()
        with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
            finding = fetch_findings(fast_home, *_RESTART, "--check")["node_finds_cluster"]
            assert (finding["severity"], finding["subject"]) == ("warn", "h1")
            restart_cluster(VERSION, *_RESTART)
            restart_cluster(TARGET, "upgrade", "books", "--to", TARGET, "--downtime", "--no-rehearse")

        remove_stored_start_order(fast_home)  # the server, which caches plans, has ended
        restart_cluster(VERSION, "task", "rollback", "books", "--yes")

        rack.run("h1", _DELAY_START)  # if all nodes started together, h1 would now always miss the election
        restart_cluster(VERSION, *_RESTART)
        restart_cluster(VERSION, *_RESTART, "--host-command", build_host_command(rack))
