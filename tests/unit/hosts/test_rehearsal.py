"""Tests for starting rehearsals and interpreting their results.

`tests/long/hosts/test_rehearsal.py` runs real rehearsals.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.model import Installed, Rehearsal
from tests.support.clusters.observations import CLUSTER, HOST, NEW
from tests.support.fake_hosts.fake_agent import remote

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")  # as for any adopted node
TARGET_INSTALLED = replace(HOST, installed=Installed("deb", "opensearch", str(NEW.version), "installed"))


async def test_a_copy_starts_with_the_files_that_shardlift_would_write(tmp_path: Path) -> None:
    own = b"node.name: h1\ncluster.service.slow_master_task_logging_threshold: 20s\n"
    report = replace(HOST, installed=Installed("deb", "opensearch", "2.19.4", "installed"))
    agent, nodes = remote(tmp_path, inspect=[report], read=[own], rehearse=[Rehearsal(starts=True)])
    found = (await nodes.inspect([NODE], NEW))[NODE.name].rehearsal
    (_, unit, package, version, files) = next(words for words in agent.asked if words[0] == "rehearse")
    assert (unit, package, version) == ("opensearch.service", "opensearch", str(NEW.version))
    assert b"slow_master" not in files["opensearch.yml"]
    assert (found.starts, len(found.changes)) == (True, 1)


@pytest.mark.parametrize("kind", ["deb", "archive"])
@pytest.mark.parametrize("changed", [True, False])
async def test_the_upgrade_writes_exactly_what_was_rehearsed(tmp_path: Path, kind: str, changed: bool) -> None:
    """Include a vendor file that is the same in both releases, for which the package manager offers no update."""
    own = {"opensearch.yml": b"gateway.expected_nodes: 3\n", "jvm.options": b"-Xmx4g\n-XX:+UseParNewGC\n# f\xfcr uns\n"}
    report = replace(
        HOST,
        installed=Installed(kind, "opensearch", "2.19.4", "installed"),
        config="/etc/opensearch",
        edited=("/etc/opensearch/jvm.options",),
    )

    def packaged(_unit: str, _package: str, version: str, name: str) -> bytes | None:
        new = b"-Xmx1g\n-Dnew=1\n" if changed and version == str(NEW.version) else b"-Xmx1g\n"
        return new if name == "jvm.options" else None

    agent, nodes = remote(
        tmp_path,
        inspect=[report],
        installed=[report.installed],
        read=[lambda _unit, name: own.get(name)],
        saved=[lambda _key, _unit, name: own.get(name)],
        packaged=[packaged],
        rehearse=[Rehearsal(starts=True)],
        finish=[()],
    )
    await nodes.inspect([NODE], NEW)
    await nodes.restore(NODE, NEW, key="task-1")
    (rehearsed,) = (words[-1] for words in agent.asked if words[0] == "rehearse")
    written = {words[-2]: words[-1] for words in agent.asked if words[0] == "write"}
    assert written == rehearsed
    assert written["jvm.options"] == b"-Dnew=1\n" * changed + b"-Xmx4g\n# f\xfcr uns\n"


@pytest.mark.parametrize(
    ("present", "writes"),
    [
        (b"-Xmx1g\n-Dnew=1\n", 0),  # the package manager has replaced the file
        (b"-Xmx1g\n-Dnew=1\n\n## added by the package\n", 0),
        (b"-Xmx4g\n", 1),
        (b"-Xmx4g\n\n## added by the package\n", 1),
        (b"-Dnew=1\n-Xmx4g\n", 0),  # already written
        (b"-Dnew=1\n-Xmx5g\n", 0),  # an operator fixed it after a failure
    ],
)
async def test_only_files_that_the_package_manager_has_kept_are_written(
    tmp_path: Path, present: bytes, writes: int
) -> None:
    agent, nodes = remote(
        tmp_path,
        installed=[Installed("rpm", "opensearch", str(NEW.version), "installed")],
        read=[lambda _unit, name: {"jvm.options": present}.get(name)],
        saved=[lambda _key, _unit, name: {"jvm.options": b"-Xmx4g\n"}.get(name)],
        packaged=[lambda *words: b"-Xmx1g\n-Dnew=1\n" if str(NEW.version) in words else None],
        finish=[()],
    )
    await nodes.restore(NODE, NEW, key="task-1")
    # Inspecting the host refreshes the package index, which can take a minute while the node is down.
    assert (agent.count("write"), agent.count("inspect")) == (writes, 0)


async def test_after_a_failed_start_the_present_version_is_rehearsed_too(tmp_path: Path) -> None:
    failed = Rehearsal(starts=False, cause="certificate expired")
    agent, nodes = remote(tmp_path, inspect=[HOST], read=[b"node.name: h1\n"], rehearse=[failed])
    found = (await nodes.inspect([NODE], NEW))[NODE.name].rehearsal
    assert (found.starts, found.restarts, agent.count("rehearse")) == (False, False, 2)


GOOD, EMPTY = Rehearsal(starts=True, metadata=True), Rehearsal(starts=True)
BAD, BROKEN = Rehearsal(False, "bad mapping", metadata=True), Rehearsal(False, "expired")
NO_MEMORY = Rehearsal(None, "out of memory", metadata=True)
BOTH = "bad mapping; 2.19.4 does not start with a copy of the metadata either: bad mapping"


@pytest.mark.parametrize(
    ("starts", "expected"),
    [
        ({"new": GOOD}, GOOD),
        ({"new": BAD, "new, empty": EMPTY, "old": GOOD}, replace(BAD, restarts=True, refuses_metadata=True)),
        ({"new": BAD, "new, empty": EMPTY, "old": NO_MEMORY}, replace(BAD, refuses_metadata=True)),
        ({"new": BAD, "new, empty": EMPTY, "old": BAD}, replace(EMPTY, unchecked=BOTH)),
        ({"new": BAD, "new, empty": BROKEN, "old, empty": BROKEN}, replace(BROKEN, restarts=False)),
        ({"new": NO_MEMORY, "new, empty": EMPTY}, replace(EMPTY, unchecked="out of memory")),
        ({"new": NO_MEMORY, "new, empty": BROKEN, "old, empty": EMPTY}, replace(BROKEN, restarts=True)),
    ],
)
async def test_further_starts_show_what_is_to_blame(
    tmp_path: Path, starts: dict[str, Rehearsal], expected: Rehearsal
) -> None:
    """Copied metadata that neither version can read causes only a warning, and never hides a host problem."""
    agent, nodes = remote(tmp_path, inspect=[HOST], read=[b"node.name: h1\n"], rehearse=list(starts.values()))
    assert (await nodes.inspect([NODE], NEW))[NODE.name].rehearsal == expected
    assert list(starts) == [
        ("new" if str(NEW.version) in words else "old") + ("" if options.get("metadata", True) else ", empty")
        for words, options in zip(agent.asked, agent.options, strict=True)
        if words[0] == "rehearse"
    ]


async def test_each_node_rehearses_so_that_those_with_the_metadata_do(tmp_path: Path) -> None:
    """Rehearsing on every node ensures that the nodes that hold the cluster metadata are included."""
    _, nodes = remote(tmp_path, inspect=[HOST], read=[b"node.name: h1\n"], rehearse=[GOOD])
    reports = await nodes.inspect([replace(node, image_id=NODE.image_id) for node in CLUSTER.nodes], NEW)
    assert {name: report.rehearsal for name, report in reports.items()} == {node.name: GOOD for node in CLUSTER.nodes}


async def test_a_node_on_the_target_needs_no_rehearsal(tmp_path: Path) -> None:
    agent, nodes = remote(tmp_path, inspect=[TARGET_INSTALLED])
    assert (await nodes.inspect([replace(NODE, image_id=NEW.reference)], NEW))[NODE.name].rehearsal is None
    assert agent.count("rehearse") == 0


@pytest.mark.parametrize(("old", "restorable"), [(GOOD, True), (NO_MEMORY, True), (BROKEN, False)])
async def test_both_versions_are_rehearsed_if_the_target_is_installed_but_not_running(
    tmp_path: Path, old: Rehearsal, *, restorable: bool
) -> None:
    """The installed version is the target itself, so it cannot be the baseline for the target's failure."""
    agent, nodes = remote(tmp_path, inspect=[TARGET_INSTALLED], read=[b"node.name: h1\n"], rehearse=[old, BAD, EMPTY])
    report = (await nodes.inspect([NODE], NEW))[NODE.name]
    assert [words[3] for words in agent.asked if words[0] == "rehearse"] == ["2.19.4", *[str(NEW.version)] * 2]
    assert (report.rehearsal, report.cannot_restore is None) == (replace(BAD, refuses_metadata=True), restorable)


async def test_settings_that_the_engine_refuses_are_found_before_the_node_stops(tmp_path: Path) -> None:
    agent, nodes = remote(tmp_path, inspect=[HOST], read=["a: 1\n# für uns\n".encode("latin-1")])
    found = (await nodes.inspect([NODE], NEW))[NODE.name].rehearsal
    assert (found.starts, found.cause[:25]) == (False, "line 2 of opensearch.yml ")
    with pytest.raises(DriverError, match=r"line 2 of opensearch\.yml is not UTF-8"):
        await nodes.backup(NODE, key="task-1")
    assert agent.count("backup") == 0


async def test_edited_logging_of_an_archive_gets_the_new_defaults_and_keeps_its_lines(tmp_path: Path) -> None:
    agent, nodes = remote(
        tmp_path,
        installed=[Installed("archive", "opensearch", str(NEW.version), "installed")],
        read=[lambda _unit, name: {"log4j2.properties": b"layout = old\nstatus = error\nmine = 1\n"}.get(name)],
        packaged=[lambda *words: b"layout = %s\nstatus = error\n" % (b"new" if str(NEW.version) in words else b"old")],
        finish=[()],
    )
    await nodes.restore(NODE, NEW, key="task-1")
    assert [words[-1] for words in agent.asked if words[0] == "write"] == [b"layout = new\nstatus = error\nmine = 1\n"]
