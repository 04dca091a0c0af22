"""Tests with real nodes in Compose for repositories inside the container, on a tmpfs, and behind a link."""

import re
import subprocess

from tests.support.compose.examples import NEW, start_opensearch
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine.secured import UPGRADE_ACCOUNT

UPGRADE = ("upgrade", NAME, "--to", NEW, "--downtime", "--no-rehearse")
CHECK = ("check", NAME, "--to", NEW, "--downtime", "--snapshot")
_TMPFS = "    tmpfs: [/backups:mode=1777]\n"


def take_snapshot(project: SampleProject, location: str) -> None:
    project.request(
        "PUT", "/_snapshot/shardlift", {"type": "fs", "settings": {"location": location}}
    ).raise_for_status()
    project.request("PUT", "/_snapshot/shardlift/only-copy?wait_for_completion=true").raise_for_status()


def test_snapshots_inside_the_container_survive_with_the_printed_remedy(project: SampleProject) -> None:
    start_opensearch(project, "data", settings={"path.repo": "/usr/share/opensearch/backups"})
    project.request("PUT", "/deleted/_doc/1?refresh=true", {"text": "only in the snapshot"}).raise_for_status()
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    assert "path.repo is inside the container" in " ".join(project.run("check", *UPGRADE[1:5]).split())
    repository = {"type": "fs", "settings": {"location": f"shardlift-{NAME}"}}
    project.request("PUT", "/_snapshot/shardlift", repository).raise_for_status()
    project.request("PUT", "/_snapshot/shardlift/only-copy?wait_for_completion=true").raise_for_status()
    project.request("DELETE", "/deleted").raise_for_status()

    refusal = project.assert_refused("a snapshot repository is inside the container", *UPGRADE)
    (command,) = re.findall(r"mkdir .*? chown -R \S+ [\w./-]+", refusal)
    (volume,) = re.findall(r"`(\./\S+:/\S+)`", refusal)
    subprocess.run(command.replace("sudo ", ""), shell=True, cwd=project.directory, check=True)
    project.replace("    volumes:\n", f"    volumes:\n      - {volume}\n")
    project.start_services()

    project.run(*UPGRADE)
    names = [snapshot["name"] for snapshot in project.run_json("snapshot", "list", NAME)["snapshots"]]
    assert [name.partition("-")[0] for name in names] == ["before", "only"]
    restore = {"indices": "deleted", "include_global_state": False}
    project.request("POST", "/_snapshot/shardlift/only-copy/_restore?wait_for_completion=true", restore)
    assert project.request("GET", "/deleted/_doc/1").json()["found"]


def test_snapshots_on_a_tmpfs_survive_with_the_printed_remedy(project: SampleProject) -> None:
    start_opensearch(project, "data", _TMPFS, {"path.repo": "/backups"})
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    take_snapshot(project, "/backups")

    refusal = project.assert_refused("stopping the node deletes it", *CHECK)
    (command,) = re.findall(r"mkdir .*? chown -R \S+ [\w./-]+", refusal)
    (volume,) = re.findall(r"`(\./\S+:/\S+)`", refusal)
    subprocess.run(command.replace("sudo ", ""), shell=True, cwd=project.directory, check=True)
    project.replace(_TMPFS, "")
    project.replace("    volumes:\n", f"    volumes:\n      - {volume}\n")
    project.start_services()

    project.run(*CHECK)
    assert "only-copy" in project.run("snapshot", "list", NAME)


def test_repository_behind_a_link_into_a_volume_is_accepted(project: SampleProject) -> None:
    linked = "/proc/self/root/usr/share/opensearch/data/backups"
    start_opensearch(project, "data", settings={"path.repo": linked})
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    take_snapshot(project, linked)
    assert "inside the container" not in project.run(*CHECK)
