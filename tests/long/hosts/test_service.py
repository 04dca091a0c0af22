"""Tests of the offline bundle and `shardlift service install` on a real host, including restarts during tasks.

Run `make bundle` first, because the hosts have no internet access.
"""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from tests.support.engine.secured import LOGIN
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.rack import PROJECT, Rack, address
from tests.support.scripting_page import list_units

HOST = "h1"
_PATIENCE_S = 900
_KEY = """
sudo -u shardlift ssh-keygen -q -t ed25519 -N '' -f /var/lib/shardlift/.ssh/id_ed25519
sudo cat /var/lib/shardlift/.ssh/id_ed25519.pub
"""
_RESTORE = """
set -e
sudo shardlift backup /root/backup.tar
sudo systemctl stop shardlift
sudo mv /var/lib/shardlift /var/lib/shardlift.old
sudo shardlift restore /root/backup.tar
sudo shardlift service install
"""
# Prints the current server process's log lines about resumed tasks.
_TASKS = (
    "sudo journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID shardlift) | grep 'task continues'"
)


@pytest.fixture(scope="module")
def books(rack: Rack, tmp_path_factory: pytest.TempPathFactory) -> Books:
    """A cluster of fake engines, whose first host also runs the Shardlift service."""
    bundle = max((PROJECT / "dist").glob("*.tar"), key=lambda file: file.stat().st_mtime)
    books = create_fake_cluster(rack, tmp_path_factory.mktemp("books"))
    rack.run(HOST, "tar x", bundle.read_bytes())
    rack.run(HOST, "cd shardlift-* && sudo ./install && sudo shardlift service install")
    return books


def ask(rack: Rack, *words: str) -> Any:
    """Run a Shardlift command with sudo on the host, and return its parsed JSON output."""
    return json.loads(rack.run(HOST, f"sudo shardlift {' '.join(words)} --json"))


def test_the_service_reaches_the_hosts_of_a_cluster_over_ssh(rack: Rack, books: Books) -> None:
    key = rack.run(HOST, _KEY)
    for name in HOSTS:
        rack.run(name, "cat >>.ssh/authorized_keys", key.encode())
        rack.run(HOST, f"sudo -u shardlift ssh -o StrictHostKeyChecking=accept-new ops@{address(name)} true")
    rack.run(HOST, "cat >ca.pem", books.ca.read_bytes())
    rack.run(HOST, "cat >password", LOGIN[1].encode())
    ask(rack, "cluster adopt books", books.url, f"--user {LOGIN[0]} --password-file password --ca ca.pem --ssh ops@")
    found = ask(rack, "cluster inspect books")
    assert [host["kind"] for host in found.values()] == ["deb"] * len(HOSTS)


def test_without_the_server_root_works_as_the_user_of_the_service(rack: Rack, books: Books) -> None:
    rack.run(HOST, "sudo systemctl stop shardlift")
    ask(rack, "project create second")
    assert rack.run(HOST, "sudo find /var/lib/shardlift ! -user shardlift") == ""
    rack.run(HOST, "sudo systemctl start shardlift")
    assert "second" in {project["name"] for project in ask(rack, "project list")["projects"]}


def test_a_real_upgrade_continues_after_a_restart_of_the_unit(rack: Rack, books: Books) -> None:
    task = ask(rack, "upgrade books --to opensearch:3.4.0 --no-canary")["task_id"]
    until_done(rack, task, 1)
    restart_unit(rack)
    until_continued(rack, task)
    ended = ask(rack, "task watch", task)
    assert ended["status"] == "SUCCESS", ended["fail_message"]
    assert books.call("GET", "/_cat/nodes?h=version").text.split() == ["3.4.0"] * len(HOSTS)


def until_done(rack: Rack, task: str, nodes: int) -> None:
    limit = time.monotonic() + _PATIENCE_S
    while ask(rack, "task show", task)["nodes_completed"] < nodes:
        assert time.monotonic() < limit
        time.sleep(0.5)


def until_continued(rack: Rack, task: str) -> None:
    rack.run(HOST, f'timeout {_PATIENCE_S} sh -c "until {_TASKS} | grep {task}; do sleep 0.2; done"')


def test_a_task_continues_after_a_restart_of_the_unit_and_of_the_machine(rack: Rack, books: Books) -> None:
    # The simulation runs in real time, so each node takes about ten seconds.
    ask(rack, "cluster create simulated --driver sim --image opensearch:2.19.4 --nodes 6 --speed 1 --project default")
    task = ask(rack, "upgrade simulated --to opensearch:3.4.0")["task_id"]
    for done, restart in enumerate((restart_unit, lose_power), start=1):
        until_done(rack, task, done)
        restart(rack)
        until_continued(rack, task)
    assert ask(rack, "task watch", task)["status"] == "SUCCESS"


def test_stopping_the_timer_unit_of_the_manual_leaves_no_node_down(rack: Rack, books: Books) -> None:
    unit = "upgrade-weekly.service"
    rack.run(HOST, "sudo systemctl stop shardlift")
    ask(rack, "cluster create weekly --driver sim --image opensearch:2.19.4 --data 1MiB --speed 2 --project default")
    for path, text in list_units().items():
        rack.run(HOST, f"sudo tee {path.replace('books', 'weekly')}", text.replace("books", "weekly").encode())
    rack.run(HOST, "sudo systemctl enable --now upgrade-weekly.timer")
    assert unit in rack.run(HOST, "systemctl list-timers")

    rack.run(HOST, f"sudo systemctl start --no-block {unit}")
    stopped = f"sudo journalctl -u {unit} | grep ': stopped'"
    rack.run(HOST, f'timeout {_PATIENCE_S} sh -c "until {stopped}; do sleep 0.1; done"')
    rack.run(HOST, f"sudo systemctl stop {unit}")
    assert rack.run(HOST, f"systemctl show --value -p ExecMainStatus {unit}").strip() == "143"
    status = ask(rack, "status weekly")
    assert (status["interrupted"], all(node["version"] for node in status["nodes"])) == (True, True)

    for _ in range(2):
        rack.run(HOST, f"sudo systemctl start {unit}")
    assert [task["status"] for task in ask(rack, "task list weekly")["tasks"]] == ["SUCCESS"]
    rack.run(HOST, "sudo systemctl start shardlift")


def restart_unit(rack: Rack) -> None:
    rack.run(HOST, "sudo systemctl restart shardlift")


def lose_power(rack: Rack) -> None:
    rack.kill(HOST)
    rack.boot(HOST)


def test_a_backup_becomes_the_home_of_the_service(rack: Rack, books: Books) -> None:
    """Uses the backup and restore commands from docs/production.md."""

    def known() -> tuple[Any, ...]:
        """Return the projects, clusters and credentials.

        The live status of simulated clusters is omitted, because a backup does not include their nodes.
        """
        clusters = [
            one | {"now": None} if one["driver"] == "sim" else one for one in ask(rack, "cluster list")["clusters"]
        ]
        return ask(rack, "project list"), clusters, ask(rack, "credentials")

    before = known()
    rack.run(HOST, _RESTORE)
    assert known() == before
    assert rack.run(HOST, "sudo find /var/lib/shardlift ! -user shardlift") == ""


def test_a_wrong_setting_is_named_and_a_removed_service_keeps_its_data(rack: Rack, books: Books) -> None:
    rack.run(HOST, "echo SHARDLIFT_PORT=none | sudo tee -a /etc/shardlift.env")
    refused = rack.ssh(HOST, "sudo shardlift service install", capture_output=True)
    assert refused.returncode == 1
    assert b"invalid value for the setting SHARDLIFT_PORT" in refused.stderr
    rack.run(HOST, "sudo sed -i /SHARDLIFT_PORT/d /etc/shardlift.env && sudo shardlift service install")
    rack.run(HOST, "sudo shardlift service remove && sudo shardlift service remove")
    assert rack.run(HOST, "systemctl list-unit-files --no-legend 'shardlift*'; true") == ""
    assert "shardlift.db" in rack.run(HOST, "sudo ls /var/lib/shardlift")
