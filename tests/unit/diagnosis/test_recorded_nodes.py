"""Tests for the diagnosis of single nodes, on the files that real engines have left."""

import fcntl
import json
import os
import shutil
import subprocess

import pytest

from shardlift.cli.display.diagnosis import print_diagnosis
from shardlift.diagnosis.backups import BackupPlan
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.steps import iter_layout_commands
from shardlift.messages.scripts import build_script
from tests.support.diagnosis.operator import summarize_node
from tests.support.diagnosis.recordings import HISTORIES, RecordedHost, diagnose, list_kinds, load_history

SUCCESSFUL_STARTS = [
    (name, number)
    for name in HISTORIES
    for number, entry in enumerate(load_history(name))
    if entry["started"] and (name, number) != ("elasticsearch-setting", 0)  # see test_host_facts.py
]
FAILED_STARTS = {
    ("opensearch", 1): ("back", "opensearch:1.3.20", {"skipped_version", "old_index"}),
    ("opensearch", 3): ("back", "opensearch:2.19.4", {"old_index"}),
    ("opensearch-downgrade", 1): ("forward", "opensearch:3.4.0", {"newer_data"}),
    ("elasticsearch-6", 2): ("back", "elasticsearch:7.17.29", {"old_index"}),
    ("elasticsearch-7", 2): ("back", "elasticsearch:8.19.0", {"old_index"}),
    ("elasticsearch-skip", 1): ("back", "elasticsearch:7.10.2", {"skipped_version"}),
    ("elasticsearch-skip", 2): ("back", "elasticsearch:7.10.2", {"newer_keystore"}),
    ("elasticsearch-downgrade", 1): ("forward", "elasticsearch:9.2.4", {"newer_data"}),
    ("elasticsearch-mapping", 1): ("back", "elasticsearch:7.17.29", {"rejected_metadata"}),
}


def run_script(commands, **options):
    return subprocess.run(
        ["bash", "-c", build_script(['as_engine() { "$@"; }', *commands])], check=False, **options
    ).returncode


@pytest.mark.parametrize(("history", "number"), SUCCESSFUL_STARTS)
async def test_running_node_has_no_findings(tmp_path, history, number):
    diagnosis = await diagnose(RecordedHost(tmp_path, history, number))
    (node,) = diagnosis["nodes"]
    assert (diagnosis["ok"], diagnosis["steps"], diagnosis["notes"], node["gaps"]) == (True, [], [], [])
    assert node["written_by"] == node["compatible"][0] == load_history(history)[number]["release"]


@pytest.mark.parametrize(("history", "number"), FAILED_STARTS)
async def test_diagnosis_of_failed_start_recommends_release_that_wrote_data(tmp_path, history, number):
    diagnosis = await diagnose(RecordedHost(tmp_path, history, number))
    assert summarize_node(diagnosis["nodes"][0]) == FAILED_STARTS[history, number]
    assert list_kinds(diagnosis)[:2] == ["stop", "backup"]
    assert all(step["commands"] for step in diagnosis["steps"] if step["kind"] not in {"keystore", "configure"})


@pytest.mark.parametrize(("history", "number"), FAILED_STARTS)
async def test_recovery_strategy_does_not_depend_on_engine_log(tmp_path, history, number):
    host = RecordedHost(tmp_path, history, number)
    host.unit = {"state": "stopped", "pid": "0"}
    assert summarize_node((await diagnose(host))["nodes"][0])[:2] == FAILED_STARTS[history, number][:2]


async def test_later_major_version_is_not_listed_as_compatible_for_node_without_shards(tmp_path):
    host = RecordedHost(tmp_path, "opensearch", 3)
    shutil.rmtree(host.data / "nodes/0/indices")
    assert (await diagnose(host))["nodes"][0]["compatible"][-1].startswith("opensearch:2.")


async def test_diagnosis_output_explains_skipped_major_version(tmp_path, capsys, wording):
    diagnosis = await diagnose(RecordedHost(tmp_path, "elasticsearch-skip", 1))
    # Line breaks depend on the length of the paths.
    diagnosis = json.loads(json.dumps(diagnosis).replace(str(tmp_path), "/node"))
    print_diagnosis(diagnosis)
    assert capsys.readouterr().out == wording


async def test_old_index_is_listed_and_limits_compatible_releases(tmp_path):
    diagnosis = await diagnose(RecordedHost(tmp_path, "opensearch", 3))
    (node,) = diagnosis["nodes"]
    assert node["old_indices"] == {"books-1.3.20": "opensearch:1.3.20"}
    assert {release.rpartition(".")[0] for release in node["compatible"]} == {"opensearch:2.19"}
    assert [line for step in diagnosis["steps"][-3:] for line in step["commands"]] == [
        "shardlift cluster adopt books http://h1:9200 --ssh ops@",
        "shardlift reindex books --for 3.4.0",
        "shardlift upgrade books --to 3.4.0 --downtime --watch",
    ]


async def test_old_index_is_detected_from_metadata_on_master_without_shards(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-6", 2)
    shutil.rmtree(host.data / "nodes/0/indices")
    host.fail()
    assert summarize_node((await diagnose(host))["nodes"][0]) == ("back", "elasticsearch:7.17.29", {"old_index"})


async def test_diagnosis_recommends_last_release_of_major_if_data_version_is_not_stored(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-6", 0)
    host.install("8.19.0")
    host.fail()
    (node,) = (await diagnose(host))["nodes"]
    assert (node["target"], node["is_upper_bound"]) == ("elasticsearch:6.8.23", True)


INCOMPLETE_EVIDENCE = {
    "newest commit is torn": lambda host: host.write("data/nodes/0/_state/segments_zz", b"?\xd7l\x17"),
    "two layouts": lambda host: shutil.copytree(host.data / "nodes/0/_state", host.data / "_state"),
    "second node": lambda host: shutil.copytree(host.data / "nodes/0", host.data / "nodes/1"),
    "no data path": lambda host: shutil.rmtree(host.data),
    "empty data path": lambda host: shutil.rmtree(host.data / "nodes"),
    "unmounted second disk": lambda host: host.data_paths.append(host.root / "lib"),
    "relative path": lambda host: host.configure("path.data: elsewhere"),
    "invalid settings": lambda host: host.configure("path.data: [a"),
    "two jars": lambda host: host.write("lib/opensearch-2.19.4.jar", b""),
    "log disagrees": lambda host: host.fail("cannot downgrade a node from version [3.6.0] to version [3.4.0]"),
}


@pytest.mark.parametrize("case", INCOMPLETE_EVIDENCE)
async def test_diagnosis_recommends_no_version_if_evidence_is_incomplete(tmp_path, case):
    host = RecordedHost(tmp_path, "opensearch", 3)
    INCOMPLETE_EVIDENCE[case](host)
    diagnosis = await diagnose(host)
    assert summarize_node(diagnosis["nodes"][0])[:2] == ("unknown", None)
    assert set(list_kinds(diagnosis)) <= {"stop", "backup", "verify"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("log_cause", "kind"),
    [
        ("java.lang.NoSuchMethodError: 'void org.example.Request.run()'", "outdated_plugin"),
        ("java.lang.IllegalStateException: jar hell!", "outdated_plugin"),
        ("unexpected folder encountered during data folder upgrade: /data/nodes/0/notes", "foreign_file"),
        ("java.nio.file.AccessDeniedException: /etc/opensearch/opensearch.keystore.tmp", "permissions"),
        ("Unrecognized VM option 'UseConcMarkSweepGC'", "jvm_options"),
        ("Invalid -Xlog option '-Xlog:gc*:file=logs/gc.log', see error log for details.", "jvm_options"),
        ("java.lang.ExceptionInInitializerError: null", "unrecognized"),
    ],
)
async def test_diagnosis_recommends_revert_if_cause_appears_only_in_log(tmp_path, log_cause, kind):
    host = RecordedHost(tmp_path, "opensearch", 2)
    host.install("2.19.5")
    host.fail(log_cause)
    assert summarize_node((await diagnose(host))["nodes"][0]) == ("back", "opensearch:2.19.4", {kind})
    host.unit |= {"started_at_s": "1000", "installed_at_s": "2000"}
    assert summarize_node((await diagnose(host))["nodes"][0])[2] == {"untried_version"}


async def test_invalid_settings_file_is_reported_as_cause(tmp_path):
    host = RecordedHost(tmp_path, "opensearch", 2)
    host.configure("node.roles:", "  - data", "  path.data: /srv")
    host.fail("while parsing a block collection")
    assert summarize_node((await diagnose(host))["nodes"][0]) == ("unknown", None, {"invalid_settings_file"})


async def test_skipped_version_is_not_diagnosed_for_node_without_data(tmp_path, wording):
    host = RecordedHost(tmp_path, "elasticsearch-6", 2)
    for name in ("_state", "indices"):
        shutil.rmtree(host.data / "nodes/0" / name)
    host.fail("Upgrading to [8.19.0] is only supported from version [7.17.0].")
    (node,) = (await diagnose(host))["nodes"]
    assert summarize_node(node) == ("unknown", None, set())
    assert node["reason"] == wording


async def test_recovery_steps_do_not_modify_data_locked_by_another_process(tmp_path):
    host = RecordedHost(tmp_path, "opensearch", 3)
    with (host.data / "nodes/0/node.lock").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        diagnosis = await diagnose(host)
    assert summarize_node(diagnosis["nodes"][0]) == ("unknown", None, {"old_index", "locked_data"})
    assert list_kinds(diagnosis) == ["stop", "configure", "configure", "verify"]


@pytest.mark.slow
async def test_snapshot_is_advised_only_if_log_confirms_corruption(tmp_path):
    host = RecordedHost(tmp_path, "opensearch", 2)
    (commit,) = host.data.glob("nodes/0/_state/segments_*")
    commit.write_bytes(commit.read_bytes().replace(b"current_term", b"current_tern"))
    host.fail("org.apache.lucene.index.CorruptIndexException: checksum failed (hardware problem?)")
    assert list_kinds(await diagnose(host)) == ["stop", "backup", "restore"]
    host.fail()
    assert list_kinds(await diagnose(host)) == ["stop", "backup", "verify"]


@pytest.mark.slow
async def test_special_and_oversized_files_are_read_in_bounded_pages(tmp_path):
    host = RecordedHost(tmp_path, "opensearch", 3)
    state = next(file for file in host.data.glob("nodes/0/indices/*/_state/*") if b"books-1.3.20" in file.read_bytes())
    for number in range(20):
        content = state.read_bytes().replace(b"books-1.3.20", b"copies-%05d" % number)
        host.write(f"data/nodes/0/indices/copy-{number}/_state/state-1.st", content + bytes(400_000))
    state.unlink()
    os.mkfifo(state)
    assert len((await host.run_verb("index-states", "", "0")).get_values("index")) < 12
    (node,) = (await diagnose(host))["nodes"]
    assert (len(node["old_indices"]), len(node["gaps"]), node["way_out"]) == (20, 1, "back")


@pytest.mark.parametrize(
    ("unit", "state", "kinds"),
    [
        ({"state": "running", "pid": "7", "restarts": "40", "port": "23F0"}, "running", []),
        ({"state": "running", "pid": "7", "restarts": "1", "port": "2454"}, "starting", []),
        ({"state": "running", "pid": "7", "restarts": "5", "port": "2454"}, "restarting", ["stop"]),
        ({"state": "starting", "pid": "0", "result": "exit-code"}, "restarting", ["stop"]),
        ({"state": "stopped", "pid": "0"}, "stopped", ["start"]),
        ({"state": "stopped", "pid": "0", "guarded": "yes"}, "held", []),
    ],
)
async def test_recovery_steps_are_listed_only_if_node_is_down(tmp_path, unit, state, kinds):
    host = RecordedHost(tmp_path, "opensearch", 2)
    host.fail("the process exited with code 1")
    host.unit = unit
    diagnosis = await diagnose(host)
    assert (diagnosis["nodes"][0]["state"], list_kinds(diagnosis)[:1]) == (state, kinds)


async def test_running_node_with_replaced_package_gets_warning(tmp_path, wording):
    host = RecordedHost(tmp_path, "opensearch", 2)
    host.install("3.4.0")
    diagnosis = await diagnose(host)
    assert (diagnosis["ok"], diagnosis["steps"]) == (True, [])
    assert diagnosis["notes"] == wording


async def test_setting_of_missing_plugin_is_not_removed_and_no_password_is_shown(tmp_path):
    host = RecordedHost(tmp_path, "opensearch-downgrade", 0)
    host.configure("plugins.security.ssl.http.pemkey_password: Hidden-horse-3")
    host.fail("unknown setting [plugins.security.ssl.http.pemkey_password] please check that any required plugins")
    diagnosis = await diagnose(host)
    assert [step["commands"] for step in diagnosis["steps"] if step["kind"] == "configure"] == [[]]
    assert "Hidden-horse-3" not in str(diagnosis)


@pytest.mark.parametrize("interrupted_after", [5, 8, 10, 11])
async def test_data_layout_revert_can_be_rerun_after_interruption(tmp_path, interrupted_after):
    host = RecordedHost(tmp_path / "after", "elasticsearch-mapping", 1)
    commands = list(iter_layout_commands((await host.examine()).data_paths[0]))
    assert run_script(commands[:interrupted_after]) == run_script(commands) == 0
    original = RecordedHost(tmp_path / "before", "elasticsearch-mapping", 0)
    assert run_script([f"diff -r -x node.lock {original.data}/nodes {host.data}/nodes"]) == 0


async def test_data_layout_revert_fails_if_data_changed_after_diagnosis(tmp_path):
    host = RecordedHost(tmp_path, "elasticsearch-mapping", 1)
    (path,) = (await host.examine()).data_paths
    (host.data / path.metadata_file).rename(host.data / "_state/segments_zz")
    before = sorted(host.data.rglob("*"))
    assert run_script(iter_layout_commands(path)) != 0
    assert sorted(host.data.rglob("*")) == before


@pytest.mark.parametrize(("free_kib", "code"), [(100_001, 1), (200_000, 0)])
async def test_backup_must_leave_10_percent_of_disk_free(tmp_path, free_kib, code):
    node = await RecordedHost(tmp_path, "opensearch", 3).examine()
    backup = BackupPlan(node, RecoveryDecision(WayOut.UNKNOWN), "backup", "20260101-020000")
    fake_df = f"df() {{ echo 1K-blocks Avail; echo ' 1000000 {free_kib}'; }}"
    assert run_script([fake_df, *backup.iter_commands({}, {"data-1.tar": "true"})], cwd=tmp_path) == code
