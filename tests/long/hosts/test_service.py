"""Tests of the offline bundle and `shardlift service install` on a real host, including restarts during tasks.

Run `make bundle` first, because the hosts have no internet access.
"""

import json
import time
from typing import Any

import pytest

from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.python import install_python
from tests.support.real_hosts.rack import PROJECT, Rack, get_host_address
from tests.support.scripting_examples import list_units

HOST = "h1"
_TIMEOUT_S = 900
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
def books(rack: Rack, tmp_path_factory: pytest.TempPathFactory) -> BooksCluster:
    """A cluster of fake engines, whose first host also runs the Shardlift service."""
    bundle = max((PROJECT / "dist").glob("*.tar"), key=lambda file: file.stat().st_mtime)
    books = create_fake_cluster(rack, tmp_path_factory.mktemp("books"))
    install_python(rack, HOST)
    rack.run(HOST, "tar x", bundle.read_bytes())
    rack.run(HOST, "cd shardlift-* && sudo ./install && sudo shardlift service install")
    return books


def run_cli(rack: Rack, *words: str) -> Any:
    """Run a Shardlift command with sudo on the host, and return its parsed JSON output."""
    return json.loads(rack.run(HOST, f"sudo shardlift {' '.join(words)} --json"))


def test_service_reaches_cluster_hosts_over_ssh(rack: Rack, books: BooksCluster) -> None:
    key = rack.run(HOST, _KEY)
    for name in HOSTS:
        rack.run(name, "cat >>.ssh/authorized_keys", key.encode())
        rack.run(HOST, f"sudo -u shardlift ssh -o StrictHostKeyChecking=accept-new ops@{get_host_address(name)} true")
    rack.run(HOST, "cat >ca.pem", books.ca.read_bytes())
    rack.run(HOST, "cat >password", UPGRADE_ACCOUNT[1].encode())
    run_cli(
        rack,
        "cluster adopt books",
        books.url,
        f"--user {UPGRADE_ACCOUNT[0]} --password-file password --ca ca.pem --ssh ops@",
    )
    hosts = run_cli(rack, "cluster inspect books")
    assert [host["kind"] for host in hosts.values()] == ["deb"] * len(HOSTS)


def test_root_command_runs_as_service_user_when_server_is_stopped(rack: Rack, books: BooksCluster) -> None:
    rack.run(HOST, "sudo systemctl stop shardlift")
    run_cli(rack, "project create second")
    assert rack.run(HOST, "sudo find /var/lib/shardlift ! -user shardlift") == ""
    rack.run(HOST, "sudo systemctl start shardlift")
    assert "second" in {project["name"] for project in run_cli(rack, "project list")["projects"]}


def test_upgrade_resumes_after_service_restart(rack: Rack, books: BooksCluster) -> None:
    task = run_cli(rack, "upgrade books --to opensearch:3.4.0 --no-canary --no-snapshot")["task_id"]
    wait_for_completed_nodes(rack, task, 1)
    restart_unit(rack)
    wait_until_resumed(rack, task)
    ended = run_cli(rack, "task watch", task)
    assert ended["status"] == "SUCCESS", ended["fail_message"]
    assert books.request("GET", "/_cat/nodes?h=version").text.split() == ["3.4.0"] * len(HOSTS)


def wait_for_completed_nodes(rack: Rack, task: str, nodes: int) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while run_cli(rack, "task show", task)["nodes_completed"] < nodes:
        assert time.monotonic() < deadline_s
        time.sleep(0.5)


def wait_until_resumed(rack: Rack, task: str) -> None:
    rack.run(HOST, f'timeout {_TIMEOUT_S} sh -c "until {_TASKS} | grep {task}; do sleep 0.2; done"')


def test_task_resumes_after_service_restart_and_power_loss(rack: Rack, books: BooksCluster) -> None:
    # The simulation runs in real time, so each node takes about ten seconds.
    run_cli(
        rack, "cluster create simulated --driver sim --image opensearch:2.19.4 --nodes 6 --speed 1 --project default"
    )
    task = run_cli(rack, "upgrade simulated --to opensearch:3.4.0")["task_id"]
    for done, restart in enumerate((restart_unit, simulate_power_loss), start=1):
        wait_for_completed_nodes(rack, task, done)
        restart(rack)
        wait_until_resumed(rack, task)
    assert run_cli(rack, "task watch", task)["status"] == "SUCCESS"


def test_stopping_scheduled_upgrade_unit_leaves_no_node_down(rack: Rack, books: BooksCluster) -> None:
    unit = "upgrade-weekly.service"
    rack.run(HOST, "sudo systemctl stop shardlift")
    run_cli(
        rack, "cluster create weekly --driver sim --image opensearch:2.19.4 --data 1MiB --speed 2 --project default"
    )
    for path, text in list_units().items():
        rack.run(HOST, f"sudo tee {path.replace('books', 'weekly')}", text.replace("books", "weekly").encode())
    rack.run(HOST, "sudo systemctl enable --now upgrade-weekly.timer")
    assert unit in rack.run(HOST, "systemctl list-timers")

    rack.run(HOST, f"sudo systemctl start --no-block {unit}")
    stopped = f"sudo journalctl -u {unit} | grep ': stopped'"
    rack.run(HOST, f'timeout {_TIMEOUT_S} sh -c "until {stopped}; do sleep 0.1; done"')
    rack.run(HOST, f"sudo systemctl stop {unit}")
    assert rack.run(HOST, f"systemctl show --value -p ExecMainStatus {unit}").strip() == "143"
    status = run_cli(rack, "status weekly")
    assert (status["interrupted"], all(node["version"] for node in status["nodes"])) == (True, True)

    for _ in range(2):
        rack.run(HOST, f"sudo systemctl start {unit}")
    assert [task["status"] for task in run_cli(rack, "task list weekly")["tasks"]] == ["SUCCESS"]
    rack.run(HOST, "sudo systemctl start shardlift")


def restart_unit(rack: Rack) -> None:
    rack.run(HOST, "sudo systemctl restart shardlift")


def simulate_power_loss(rack: Rack) -> None:
    rack.kill(HOST)
    rack.boot(HOST)


def test_service_state_is_restored_from_backup(rack: Rack, books: BooksCluster) -> None:
    """Uses the backup and restore commands from docs/production.md."""

    def fetch_service_state() -> tuple[Any, ...]:
        """Return the projects, clusters and credentials.

        The live status of simulated clusters is omitted, because a backup does not include their nodes.
        """
        clusters = [
            cluster | {"now": None} if cluster["driver"] == "sim" else cluster
            for cluster in run_cli(rack, "cluster list")["clusters"]
        ]
        return run_cli(rack, "project list"), clusters, run_cli(rack, "credentials")

    before = fetch_service_state()
    rack.run(HOST, _RESTORE)
    assert fetch_service_state() == before
    assert rack.run(HOST, "sudo find /var/lib/shardlift ! -user shardlift") == ""


def test_install_reports_invalid_setting_and_remove_keeps_data(rack: Rack, books: BooksCluster) -> None:
    rack.run(HOST, "echo SHARDLIFT_PORT=none | sudo tee -a /etc/shardlift.env")
    refused = rack.run_ssh(HOST, "sudo shardlift service install", capture_output=True)
    assert refused.returncode == 1
    assert b"invalid value for the setting SHARDLIFT_PORT" in refused.stderr
    rack.run(HOST, "sudo sed -i /SHARDLIFT_PORT/d /etc/shardlift.env && sudo shardlift service install")
    rack.run(HOST, "sudo shardlift service remove && sudo shardlift service remove")
    assert rack.run(HOST, "systemctl list-unit-files --no-legend 'shardlift*'; true") == ""
    assert "shardlift.db" in rack.run(HOST, "sudo ls /var/lib/shardlift")
