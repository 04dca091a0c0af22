"""Tests for starting rehearsals and interpreting their results.

`tests/long/hosts/test_rehearsal.py` runs real rehearsals.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.model import InstalledPackage, Rehearsal
from tests.support.clusters.observations import CLUSTER, HOST, NEW
from tests.support.fake_hosts.fake_agent import make_remote_hosts

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")  # as for any adopted node
TARGET_INSTALLED = replace(HOST, installed=InstalledPackage("deb", "opensearch", str(NEW.version), "installed"))


async def test_rehearsal_uses_translated_config_files(tmp_path: Path) -> None:
    custom = b"node.name: h1\ncluster.service.slow_master_task_logging_threshold: 20s\n"
    report = replace(HOST, installed=InstalledPackage("deb", "opensearch", "2.19.4", "installed"))
    agent, nodes = make_remote_hosts(
        tmp_path, inspect_host=[report], read_config_file=[custom], rehearse_start=[Rehearsal(starts=True)]
    )
    result = (await nodes.inspect_hosts([NODE], NEW))[NODE.name]
    (_, unit, package, version, files) = next(args for args in agent.calls if args[0] == "rehearse_start")
    assert (unit, package, version) == ("opensearch.service", "opensearch", str(NEW.version))
    assert b"slow_master" not in files["opensearch.yml"]
    assert (result.rehearsal.starts, len(result.config_edits[NEW.version])) == (True, 1)


@pytest.mark.parametrize("kind", ["deb", "archive"])
@pytest.mark.parametrize("changed", [True, False])
async def test_upgrade_writes_same_files_as_rehearsal(tmp_path: Path, kind: str, changed: bool) -> None:
    """Include a vendor file that is the same in both releases, for which the package manager offers no update."""
    custom = {
        "opensearch.yml": b"gateway.expected_nodes: 3\n",
        "jvm.options": b"-Xmx4g\n-XX:+UseParNewGC\n# f\xfcr uns\n",
    }
    report = replace(
        HOST,
        installed=InstalledPackage(kind, "opensearch", "2.19.4", "installed"),
        config="/etc/opensearch",
        edited=("/etc/opensearch/jvm.options",),
    )

    def read_packaged_file(_unit: str, _package: str, version: str, name: str) -> bytes | None:
        new = b"-Xmx1g\n-Dnew=1\n" if changed and version == str(NEW.version) else b"-Xmx1g\n"
        return new if name == "jvm.options" else None

    agent, nodes = make_remote_hosts(
        tmp_path,
        inspect_host=[report],
        fetch_installed_package=[report.installed],
        read_config_file=[lambda _unit, name: custom.get(name)],
        read_backup_file=[lambda _key, _unit, name: custom.get(name)],
        read_default_config=[read_packaged_file],
        rehearse_start=[Rehearsal(starts=True)],
    )
    await nodes.inspect_hosts([NODE], NEW)
    await nodes.restore_config(NODE, NEW, task_id="task-1")
    (rehearsed,) = (args[-1] for args in agent.calls if args[0] == "rehearse_start")
    written = {args[-2]: args[-1] for args in agent.calls if args[0] == "write_config_file"}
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
async def test_only_files_kept_by_package_manager_are_rewritten(tmp_path: Path, present: bytes, writes: int) -> None:
    agent, nodes = make_remote_hosts(
        tmp_path,
        fetch_installed_package=[InstalledPackage("rpm", "opensearch", str(NEW.version), "installed")],
        read_config_file=[lambda _unit, name: {"jvm.options": present}.get(name)],
        read_backup_file=[lambda _key, _unit, name: {"jvm.options": b"-Xmx4g\n"}.get(name)],
        read_default_config=[lambda *args: b"-Xmx1g\n-Dnew=1\n" if str(NEW.version) in args else None],
    )
    await nodes.restore_config(NODE, NEW, task_id="task-1")
    # Inspecting the host refreshes the package index, which can take a minute while the node is down.
    assert (agent.count_calls("write_config_file"), agent.count_calls("inspect_host")) == (writes, 0)


async def test_current_version_is_rehearsed_if_target_fails_to_start(tmp_path: Path) -> None:
    failed = Rehearsal(starts=False, cause="certificate expired")
    agent, nodes = make_remote_hosts(
        tmp_path, inspect_host=[HOST], read_config_file=[b"node.name: h1\n"], rehearse_start=[failed]
    )
    rehearsal = (await nodes.inspect_hosts([NODE], NEW))[NODE.name].rehearsal
    assert (rehearsal.starts, rehearsal.restarts, agent.count_calls("rehearse_start")) == (False, False, 2)


GOOD, EMPTY = Rehearsal(starts=True, has_metadata=True), Rehearsal(starts=True)
BAD, BROKEN = Rehearsal(False, "bad mapping", has_metadata=True), Rehearsal(False, "expired")
NO_MEMORY = Rehearsal(None, "out of memory", has_metadata=True)
TORN = Rehearsal(False, "checksum failed", has_metadata=True)
UNCONFIRMED = replace(EMPTY, unchecked_reason="bad mapping; a second copy did not confirm this failure")
REFUSED = replace(BAD, refuses_metadata=True)
TWICE_BAD = [("new", BAD), ("new, empty", EMPTY), ("new", BAD)]


@pytest.mark.parametrize(
    ("starts", "expected"),
    [
        ([("new", GOOD)], GOOD),
        ([*TWICE_BAD, ("old", GOOD)], replace(REFUSED, restarts=True)),
        ([*TWICE_BAD, ("old", NO_MEMORY)], REFUSED),
        ([*TWICE_BAD, ("old", BAD)], replace(REFUSED, restarts=False)),
        ([("new", TORN), ("new, empty", EMPTY), ("new", GOOD)], GOOD),
        ([("new", BAD), ("new, empty", EMPTY), ("new", TORN)], UNCONFIRMED),
        ([("new", BAD), ("new, empty", EMPTY), ("new", replace(EMPTY, unchecked_reason="no room"))], UNCONFIRMED),
        ([("new", BAD), ("new, empty", BROKEN), ("old, empty", BROKEN)], replace(BROKEN, restarts=False)),
        ([("new", NO_MEMORY), ("new, empty", EMPTY)], replace(EMPTY, unchecked_reason="out of memory")),
        ([("new", NO_MEMORY), ("new, empty", BROKEN), ("old, empty", EMPTY)], replace(BROKEN, restarts=True)),
    ],
)
async def test_additional_rehearsals_isolate_failure_cause(
    tmp_path: Path, starts: list[tuple[str, Rehearsal]], expected: Rehearsal
) -> None:
    """A failure that needs the metadata counts if it repeats, and never hides a host problem."""
    results = [result for _, result in starts]
    agent, nodes = make_remote_hosts(
        tmp_path, inspect_host=[HOST], read_config_file=[b"node.name: h1\n"], rehearse_start=results
    )
    assert (await nodes.inspect_hosts([NODE], NEW))[NODE.name].rehearsal == expected
    assert [copy for copy, _ in starts] == [
        ("new" if str(NEW.version) in args else "old") + ("" if options.get("metadata", True) else ", empty")
        for args, options in zip(agent.calls, agent.options, strict=True)
        if args[0] == "rehearse_start"
    ]


async def test_rehearsal_runs_on_every_node(tmp_path: Path) -> None:
    """Rehearsing on every node ensures that the nodes that hold the cluster metadata are included."""
    _, nodes = make_remote_hosts(
        tmp_path, inspect_host=[HOST], read_config_file=[b"node.name: h1\n"], rehearse_start=[GOOD]
    )
    reports = await nodes.inspect_hosts([replace(node, image_id=NODE.image_id) for node in CLUSTER.nodes], NEW)
    assert {name: report.rehearsal for name, report in reports.items()} == {node.name: GOOD for node in CLUSTER.nodes}


async def test_rehearsal_is_skipped_for_node_on_target_version(tmp_path: Path) -> None:
    agent, nodes = make_remote_hosts(tmp_path, inspect_host=[TARGET_INSTALLED])
    assert (await nodes.inspect_hosts([replace(NODE, image_id=NEW.reference)], NEW))[NODE.name].rehearsal is None
    assert agent.count_calls("rehearse_start") == 0


@pytest.mark.parametrize(("old", "restorable"), [(GOOD, True), (NO_MEMORY, True), (BROKEN, False)])
async def test_both_versions_are_rehearsed_if_target_is_preinstalled(
    tmp_path: Path, old: Rehearsal, *, restorable: bool
) -> None:
    """The installed version is the target itself, so it cannot be the baseline for the target's failure."""
    agent, nodes = make_remote_hosts(
        tmp_path,
        inspect_host=[TARGET_INSTALLED],
        read_config_file=[b"node.name: h1\n"],
        rehearse_start=[old, BAD, EMPTY, BAD],
    )
    report = (await nodes.inspect_hosts([NODE], NEW))[NODE.name]
    assert [args[3] for args in agent.calls if args[0] == "rehearse_start"] == ["2.19.4", *[str(NEW.version)] * 3]
    assert (report.rehearsal, report.cannot_restore is None) == (replace(BAD, refuses_metadata=True), restorable)


async def test_invalid_settings_are_detected_before_node_stops(tmp_path: Path, wording) -> None:
    agent, nodes = make_remote_hosts(
        tmp_path, inspect_host=[HOST], read_config_file=["a: 1\n# für uns\n".encode("latin-1")]
    )
    rehearsal = (await nodes.inspect_hosts([NODE], NEW))[NODE.name].rehearsal
    assert (rehearsal.starts, rehearsal.cause) == (False, wording)
    with pytest.raises(DriverError) as raised:
        await nodes.back_up_config(NODE, task_id="task-1")
    assert raised.value.message == wording
    assert agent.count_calls("back_up_config") == 0


async def test_archive_install_merges_custom_log4j_config_with_new_defaults(tmp_path: Path) -> None:
    agent, nodes = make_remote_hosts(
        tmp_path,
        fetch_installed_package=[InstalledPackage("archive", "opensearch", str(NEW.version), "installed")],
        read_config_file=[
            lambda _unit, name: {"log4j2.properties": b"layout = old\nstatus = error\nmine = 1\n"}.get(name)
        ],
        read_default_config=[
            lambda *args: b"layout = %s\nstatus = error\n" % (b"new" if str(NEW.version) in args else b"old")
        ],
    )
    await nodes.restore_config(NODE, NEW, task_id="task-1")
    assert [args[-1] for args in agent.calls if args[0] == "write_config_file"] == [
        b"layout = new\nstatus = error\nmine = 1\n"
    ]
