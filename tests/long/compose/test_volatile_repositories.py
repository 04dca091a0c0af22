"""Tests with real nodes in Compose for repositories on a tmpfs, and behind a link."""

import re
import subprocess

from tests.support.compose.examples import NEW, start_opensearch
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine.secured import UPGRADE_ACCOUNT

CHECK = ("check", NAME, "--to", NEW, "--downtime", "--snapshot")
_TMPFS = "    tmpfs: [/backups:mode=1777]\n"


def take_snapshot(project: SampleProject, location: str) -> None:
    project.request(
        "PUT", "/_snapshot/shardlift", {"type": "fs", "settings": {"location": location}}
    ).raise_for_status()
    project.request("PUT", "/_snapshot/shardlift/only-copy?wait_for_completion=true").raise_for_status()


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
