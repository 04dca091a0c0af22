"""Tests of `--here`, in which a user with sudo upgrades or diagnoses the node on the local machine.

Run `make bundle` first.
"""

import asyncio
import json
import re
import subprocess
from pathlib import Path

from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.python import install_python
from tests.support.real_hosts.rack import PROJECT, Rack
from tests.support.real_hosts.upgrades import fetch_node_versions, wait_for_host_cleanup

HOST = "h1"
# Sends a signal while the host agent is reading the node.
_INTERRUPT = """env --default-signal=INT shardlift diagnose --here 2>&1 &
until pgrep -f '[d]iagnose opensearch.service' >/dev/null; do sleep 0.05; done
kill -{} $!; wait $!; echo $?"""


def install_bundle(rack: Rack) -> None:
    bundle = max((PROJECT / "dist").glob("*.tar"), key=lambda file: file.stat().st_mtime)
    install_python(rack, HOST)
    rack.run(HOST, "tar x && cd shardlift-* && sudo ./install", bundle.read_bytes())


def test_upgrade_survives_closed_terminal_and_can_be_rolled_back(rack: Rack, tmp_path: Path) -> None:
    books = create_fake_cluster(rack, tmp_path, count=1)
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    install_bundle(rack)
    rack.run(HOST, f"echo {UPGRADE_ACCOUNT[1]} >password && cat >ca.pem", books.ca.read_bytes())
    login = f"--user {UPGRADE_ACCOUNT[0]} --password-file password --ca ca.pem"

    printed = rack.run(HOST, f"shardlift check {books.url} {login} --to {TARGET} --downtime || true")
    (adopt,) = re.findall(r"shardlift cluster adopt .*--here.*", printed)
    rack.run(HOST, adopt)

    upgrade = f"shardlift upgrade books --to {TARGET} --downtime --watch"
    ssh = ["ssh", "-F", rack.home / "ssh_config", "-tt", HOST, f"TERM=dumb {upgrade}"]
    with subprocess.Popen(ssh, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as terminal:
        lines = []
        while not lines or "stopped" not in lines[-1]:
            lines.append(terminal.stdout.readline())
            assert lines[-1], "".join(lines)
        terminal.kill()
    assert "rehearsing the start" in "".join(lines)
    rack.run(HOST, "timeout 300 sh -c 'while pgrep -u ops -f \"shardlift [u]pgrade\"; do sleep 0.5; done'")
    assert fetch_node_versions(books) == [TARGET]

    rack.run(HOST, "shardlift task rollback books --yes --watch")
    assert fetch_node_versions(books) == [VERSION]
    assert books.request("HEAD", "/books").is_success
    asyncio.run(wait_for_host_cleanup(rack, books.hosts, recovered=True))


def test_diagnosis_works_on_unregistered_cluster_and_can_be_interrupted(rack: Rack, tmp_path: Path) -> None:
    create_fake_cluster(rack, tmp_path, "archive", count=1)
    install_bundle(rack)
    for signal, code in (("INT", "130"), ("KILL", "137")):
        printed = rack.run(HOST, _INTERRUPT.format(signal))
        assert (printed.split()[-1], "Traceback" in printed) == (code, False), printed
    (node,) = json.loads(rack.run(HOST, "shardlift diagnose --here --json"))["nodes"]
    assert (node["state"], node["installed_as"], node["installed"]) == ("running", "archive", f"opensearch:{VERSION}")

    drop_in = "/etc/systemd/system/opensearch.service.d/user.conf"
    rack.run(HOST, f"sudo install -D -m 644 /dev/stdin {drop_in}", b"[Service]\nUser=missing\nRestart=no\n")
    rack.run(HOST, "sudo systemctl daemon-reload; sudo systemctl restart --no-block opensearch")
    rack.run(HOST, "until systemctl -q is-failed opensearch; do sleep 0.2; done")
    print(rack.run_ssh(HOST, "-tt", "stty cols 80; shardlift diagnose --here", capture_output=True).stdout.decode())
    (node,) = json.loads(rack.run(HOST, "shardlift diagnose --here --json; test $? = 3"))["nodes"]
    assert (node["way_out"], [cause["kind"] for cause in node["causes"]]) == ("unknown", ["unit"])
