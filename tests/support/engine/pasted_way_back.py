"""A real upgrade that loses its cluster while the canary waits, and an operator who pastes the way back."""

import json
import os
import pty
import re
import select
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.support import needs
from tests.support.api.running_server import poll_until
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine import cluster_contents, secured
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT, SecuredCluster, SecuredNode
from tests.support.fake_hosts.certificates import make_client_ssl_context

SNAPSHOT = "during-the-wait"
_PASSWORD = "Pasted-horse-8"
_TIMEOUT_S = 600
_PROMPT = re.compile(r"password[^\n]*: ?$", re.IGNORECASE)
# The package's directory and sudo are the only parts of the commands that the test nodes lack.
_SUDO = 'sudo() { ES_PATH_CONF="$NODE/config" "$NODE/engine${1#/usr/share/elasticsearch}" "${@:2}"; }'


@dataclass(frozen=True)
class LostCluster:
    """What is left of a cluster: its repository, Shardlift's state directory, and what its users saw.

    `canary`: the node that the snapshot's settings exclude.
    `printed`: the output of `task show --verbose` after its nodes have stopped.
    `task_result`: the stored result of a task on Elasticsearch, which is in a feature state other than security.
    """

    release: str
    backups: Path
    home: Path
    canary: str
    printed: str
    logins: Mapping[str, str]
    contents: Mapping[str, Any]
    task_result: str

    @property
    def commands(self) -> list[str]:
        steps = self.printed.partition("The way back to ")[2]
        return re.findall(r"(?m)^ +((?:sudo|curl|shardlift) .*)$", steps)


def connect(cluster: SecuredCluster) -> httpx.Client:
    tls = make_client_ssl_context(cluster.ca.file)
    return httpx.Client(base_url=cluster.nodes[0].url, auth=ADMIN, verify=tls, timeout=60)


@contextmanager
def _run_cluster(release: str, backups: Path, count: int, first_name: str = "node-1") -> Iterator[SecuredCluster]:
    def configure(node: SecuredNode) -> None:
        lines = f"path.repo: {backups}\n"
        if release.startswith("opensearch"):  # as in the vendor's default configuration
            lines += "plugins.security.system_indices.enabled: true\n"
        file = node.home / "config" / f"{release.partition(':')[0]}.yml"
        file.write_text(re.sub(r"(?<=[ \[])node-1\b", first_name, file.read_text()) + lines)

    with secured.run_secured_cluster(release, count=count, upgrades=True, before_start=configure) as cluster:
        yield cluster


@contextmanager
def lose_cluster_during_upgrade(old: str, new: str) -> Iterator[LostCluster]:
    """Upgrade a canary, take a snapshot while it waits, and destroy the cluster."""
    needs.curl()
    engine = old.partition(":")[0]
    with tempfile.TemporaryDirectory() as directory:
        backups, home = Path(directory, "backups"), Path(directory, "home")
        backups.mkdir()
        backups.chmod(0o777)
        backups.parent.chmod(0o755)
        with _run_cluster(old, backups, 3) as cluster, connect(cluster) as client:
            cluster_contents.fill_cluster(client)
            logins = cluster_contents.add_logins(client, engine)
            task_result = _store_task_result(client) if engine == "elasticsearch" else ""
            repository = {"type": "fs", "settings": {"location": "books", "chunk_size": "1mb"}}
            cluster_contents.send(client, "PUT _snapshot/shardlift", repository)
            cluster_contents.send(client, "GET _cluster/health?wait_for_status=green&timeout=60s")
            contents = cluster_contents.read_contents(client, logins)
            canary = _upgrade_canary(cluster, home, new)
            cluster_contents.send(client, "PUT books/_doc/late", {"price": 9})
            contents["documents"]["books", "late"] = {"price": 9}
            settings = str(cluster_contents.send(client, "GET _cluster/settings?flat_settings=true")["persistent"])
            assert f"retired,{canary}" in settings, "the snapshot must have the allocation exclusion"
            assert "shardlift" in settings, "the snapshot must have the claim"
            run_cli_command(home, "snapshot", "create", "books", "--name", SNAPSHOT)
        printed = run_cli_command(home, "task", "show", "books", "--verbose")
        yield LostCluster(old, backups, home, canary, printed, logins, contents, task_result)


def _store_task_result(client: httpx.Client) -> str:
    task = cluster_contents.send(client, "POST books/_forcemerge?wait_for_completion=false")["task"]
    path = f"/.tasks/_doc/{task}"
    poll_until(lambda: client.get(path).status_code, lambda status: status == httpx.codes.OK)
    return path


def _upgrade_canary(cluster: SecuredCluster, home: Path, target: str) -> str:
    """Adopt the cluster with the role for upgrades, and upgrade the canary by hand. Return its name."""
    password, log = cluster.directory / "password", cluster.directory / "upgrade.log"
    password.write_text(UPGRADE_ACCOUNT[1])
    access = ("--user", UPGRADE_ACCOUNT[0], "--password-file", str(password), "--ca", str(cluster.ca.file))
    run_cli_command(home, "cluster", "adopt", "books", ",".join(node.url for node in cluster.nodes), *access)
    words = ("upgrade", "books", "--to", target, "--by-hand", "--watch", "--until", "approval")
    upgrade = ShardliftProcess(home, *words, output=log)
    try:
        engine = secured.unpack_engine_with_jdk(target, cluster.directory)
        while not (name := _find_node_to_upgrade(home)):
            assert upgrade.poll() is None, log.read_text()
            time.sleep(2)
        canary = next(node for node in cluster.nodes if node.name == name)
        secured.stop_node(canary)
        secured.install_engine(canary, engine)
        secured.start_node(canary)
        assert upgrade.wait(_TIMEOUT_S) == 0, log.read_text()
    finally:
        upgrade.kill()
    return canary.name


def _find_node_to_upgrade(home: Path) -> str | None:
    tasks = json.loads(run_cli_command(home, "task", "list", "books", "--json"))["tasks"]
    waits = (task["waits"] for task in tasks if task["waits"] and task["waits"]["kind"] == "host")
    return next((wait["evidence"]["node"] for wait in waits if wait["evidence"]["todo"]), None)


@contextmanager
def paste_way_back(lost: LostCluster, home: Path, *, has_state: bool) -> Iterator[tuple[httpx.Client, str]]:
    """Paste the commands into a shell. Yield a client for the new node, and the output of the last command.

    The node has the canary's name, so it could hold no shard if the exclusion came back.
    """
    if has_state:
        shutil.copytree(lost.home, home)
    with _run_cluster(lost.release, lost.backups, 1, lost.canary) as cluster, connect(cluster) as client:
        certs, node = cluster.ca.directory, cluster.nodes[0]
        (certs / "both.pem").write_text((certs / "admin.pem").read_text() + (certs / "admin.key").read_text())
        variables = {"NEW_URL": node.url, "NEW_CA": str(cluster.ca.file), "ADMIN_PEM": str(certs / "both.pem")}
        environment = {name: value for name, value in variables.items() if f"{name} to" in lost.printed} | {
            "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
            "SHARDLIFT_HOME": str(home),
            "NODE": str(node.home),
            "ES_JAVA_HOME": str(node.home / "engine/jdk"),
            "LANG": "C.UTF-8",
            "NO_COLOR": "1",
        }
        output = ""
        for line in lost.commands:
            output = _paste(line, environment)
            if "useradd" in line:
                poll_until(lambda: client.get("/_security/_authenticate", auth=("restore", _PASSWORD)).is_success, bool)
        yield client, output


def _paste(line: str, environment: Mapping[str, str]) -> str:
    """Run a command in a terminal, and type the password at each prompt. Return the output, if it succeeds."""
    terminal, side = pty.openpty()
    words = ["setsid", "--ctty", "--wait", "bash", "-c", f"{_SUDO}\n{line}"]
    process = subprocess.Popen(words, stdin=side, stdout=side, stderr=side, env=environment)
    os.close(side)
    output, answered = "", 0
    try:
        with suppress(OSError):  # the command has closed the terminal
            while select.select([terminal], [], [], _TIMEOUT_S)[0] and (received := os.read(terminal, 65536)):
                output += received.decode(errors="replace")
                if _PROMPT.search(output, answered):
                    answered = len(output)
                    time.sleep(0.2)  # a program can discard earlier input when it turns off the echo
                    os.write(terminal, f"{_PASSWORD}\n".encode())
        assert process.wait(30) == 0, f"{line}\n{output}"
    finally:
        process.kill()
        os.close(terminal)
    print(f"$ {line}\n{output}")
    return output
