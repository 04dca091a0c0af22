"""Tests of `snapshot restore` on a secured node of each engine, with the roles that `cluster role` prints."""

import json
import secrets
import shutil
from pathlib import Path

import pytest

from tests.support.api.running_server import poll_until
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine.secured import UPGRADE_ACCOUNT, SecuredCluster, SecuredNode, run_secured_cluster

pytestmark = pytest.mark.timeout(600)

_RECOVERY_CREDENTIALS = ("shardlift", "Chosen-horse-3")
_RESTORE = ("snapshot", "restore", "books", "saved")


def _configure_repository_path(node: SecuredNode) -> None:
    (file,) = (path for path in (node.home / "config").glob("*search.yml"))
    (node.home / "snapshots").mkdir()
    file.write_text(f"{file.read_text()}path.repo: [{node.home / 'snapshots'}]\n")
    if (roles := node.home / "config" / "roles.yml").exists():  # a file-based role would override the printed one
        roles.write_text("")


def _prepare_snapshot(cluster: SecuredCluster) -> None:
    """Take a snapshot, index one more document, and re-register the repository as throttled and read-only.

    A replacement cluster would also have read-only access.
    """
    settings = {"location": str(cluster.nodes[0].home / "snapshots")}
    slow = settings | {"readonly": True, "max_restore_bytes_per_sec": "10kb"}
    body = {"settings": {"number_of_replicas": 0}, "mappings": {"enabled": False}}
    for method, path, sent in (
        ("PUT", "/books", body | {"aliases": {"shelf": {}}}),
        ("PUT", "/films", body),
        *(("PUT", f"/books/_doc/{at}?refresh", {"noise": secrets.token_urlsafe(24_000)}) for at in range(3)),
        ("PUT", "/_snapshot/old", {"type": "fs", "settings": settings}),
        ("PUT", "/_snapshot/old/saved?wait_for_completion=true", None),
        ("PUT", "/books/_doc/late?refresh", {}),
        ("PUT", "/_snapshot/old", {"type": "fs", "settings": slow}),
        ("PUT", "/_snapshot/shardlift", {"type": "fs", "settings": {"location": f"{settings['location']}/own"}}),
        ("POST", "/films/_close", None),
    ):  # fmt: skip
        cluster.request(method, path, sent).raise_for_status()


def _send_printed_requests(cluster: SecuredCluster, printed: str) -> None:
    for request in printed.replace("CHOOSE-ONE", _RECOVERY_CREDENTIALS[1]).split("\n\n"):
        method, path, body = request.split(maxsplit=2)
        cluster.request(method, f"/{path}", json.loads(body)).raise_for_status()


@pytest.mark.parametrize(
    ("reference", "target"),
    [("opensearch:2.19.4", "opensearch:3.4.0"), ("elasticsearch:8.19.21", "elasticsearch:9.2.4")],
)
def test_restore_requires_printed_roles_and_survives_cli_exit(
    shardlift, monkeypatch, fast_home: Path, reference: str, target: str, *, wording
) -> None:
    """The account starts with the most privileged printed role that does not allow a restore."""
    engine = reference.partition(":")[0]
    with run_secured_cluster(reference, count=1, upgrades=True, before_start=_configure_repository_path) as cluster:

        def check_recovery_permissions(login: tuple[str, str]) -> list[str]:
            monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", login[1])
            access = ("--user", login[0], "--ca", str(cluster.ca.file))
            code, _, err = shardlift("cluster", "adopt", "books", cluster.nodes[0].url, *access)
            assert code == 0, err
            findings = shardlift("check", "books", "--to", target, "--downtime", "--json")[1]["findings"]
            return [finding["severity"] for finding in findings if finding["rule"] == "way_back_permitted"]

        def count_documents(name: str) -> int:
            return int(cluster.request("GET", f"/{name}/_count").json()["count"])

        if engine == "elasticsearch":
            _send_printed_requests(cluster, run_cli_command(fast_home, "cluster", "role", engine))
        _prepare_snapshot(cluster)
        assert check_recovery_permissions(UPGRADE_ACCOUNT) == ["warn"]
        code, _, err = shardlift(*_RESTORE, "--rename", "new-*")
        assert (code, "cluster:admin/snapshot/restore" in err) == (3, True), err
        assert f"shardlift cluster role {engine} --upgrade" in err

        _send_printed_requests(cluster, run_cli_command(fast_home, "cluster", "role", engine, "--upgrade"))
        assert check_recovery_permissions(_RECOVERY_CREDENTIALS) == []
        code, _, err = shardlift(*_RESTORE, "--indices", "films")
        assert (code, err) == (3, wording)
        log = fast_home / "restore.log"
        killed = ShardliftProcess(fast_home, *_RESTORE, "--indices", "books", "--rename", "new-*", output=log)
        killed.wait_for_message("is restoring 1 index")
        killed.kill()
        killed.wait(10)
        poll_until(lambda: shardlift("snapshot", "list", "books")[1], lambda text: "Restored 1 index" in text)
        assert (count_documents("new-books"), count_documents("books"), count_documents("shelf")) == (3, 4, 4)

        cluster.request("DELETE", "/books,films").raise_for_status()
        code, ended, err = shardlift(*_RESTORE, "--indices", "*,-security-auditlog-*", "--json")
        assert (code, ended["status"], [*ended["indices"]]) == (0, "SUCCESS", ["books", "films"]), err
        assert any("security" in name for name in ended["left_out"])
        assert count_documents("shelf") == 3

        for directory in (cluster.nodes[0].home / "snapshots").glob("indices/*/0"):
            shutil.rmtree(directory)
        code, failed, err = shardlift(*_RESTORE, "--indices", "books", "--rename", "broken", "--json")
        assert (code, failed["status"], failed["indices"]) == (1, "FAILED", {"books": "broken"}), err
        cause = "SnapshotMissingException" if engine == "opensearch" else "NoSuchFileException"
        assert cause in failed["problem"]
        assert "cannot see the repository's files" in failed["problem"]
