"""A five-year-old cluster goes from Elasticsearch 7.10 to 9 with one check, its prerequisites and one upgrade.

All tests examine the same run. It prints where it saves the transcript, and the hosts' configuration and logs.
"""

import re
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.real_hosts import old_cluster
from tests.support.real_hosts.books import HOSTS
from tests.support.real_hosts.fixtures import run_test_hosts
from tests.support.real_hosts.old_cluster import CLOSED_INDEX, INDICES, KIBANA_INDEX, TEMPLATES, VERSIONS
from tests.support.real_hosts.old_cluster_outcome import (
    list_incomplete_indices,
    restore_snapshots,
    roll_over_and_write,
    write_first_document,
)
from tests.support.real_hosts.old_cluster_run import OldClusterOperator, UpgradeRun
from tests.support.real_hosts.transcript import COLUMNS
from tests.support.terminal import find_overlong_lines

pytestmark = pytest.mark.timeout(3600)

_SOURCES = [f"elasticsearch:{version}" for version in VERSIONS[:-1]]
_REMOVED_SETTINGS = ("node.master", "node.data", "gateway.expected_nodes", "gateway.recover_after_nodes")


@dataclass
class Outcome:
    """The state of the upgraded cluster. `next_indices` has the result of the first write for each template."""

    versions: list[str]
    incomplete_indices: list[str]
    templates: list[str]
    next_indices: dict[str, dict[str, str]]
    rollover: dict[str, str]


@dataclass
class Restore:
    """The state of a new node into which the last way back was restored."""

    version: str
    errors: list[str]
    incomplete_indices: list[str]


@pytest.fixture(scope="module")
def hosts():
    old_cluster.build_old_cluster_packages()
    with run_test_hosts(full=False) as rack:
        yield rack


@pytest.fixture(scope="module")
def run(hosts, tmp_path_factory):
    output = tmp_path_factory.mktemp("old-cluster", numbered=False)
    old_cluster.create_old_cluster(hosts)
    with (
        tempfile.TemporaryDirectory() as home,
        pytest.MonkeyPatch.context() as monkeypatch,
        old_cluster.open_client() as client,
    ):
        monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(hosts.home / "ssh_config"))
        monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
        return OldClusterOperator(hosts, client, Path(home), output).upgrade()


@pytest.fixture(scope="module")
def outcome(run):
    with old_cluster.open_client() as client:
        return Outcome(
            versions=client.get("/_cat/nodes?h=version").text.split(),
            incomplete_indices=list_incomplete_indices(client),
            templates=client.get("/_cat/templates?h=name").text.split(),
            next_indices={name: write_first_document(client, f"{name}-next") for name in TEMPLATES},
            rollover=roll_over_and_write(client),
        )


@pytest.fixture(scope="module")
def restore(hosts, run, outcome):
    """Erase the cluster, whose outcome is already recorded, and take the last way back."""
    assert run.summary.get("ways_back"), "the summary names no way back"
    way_back = run.summary["ways_back"][-1]
    old_cluster.replace_with_empty_node(hosts, way_back["version"].removeprefix("elasticsearch:"))
    with old_cluster.open_client() as client:
        return Restore(
            version=f"elasticsearch:{client.get('/_cat/nodes?h=version').text.strip()}",
            errors=restore_snapshots(client, way_back["snapshots"]),
            incomplete_indices=list_incomplete_indices(client),
        )


def join_changes(run: UpgradeRun) -> str:
    return "\n".join(line for change in run.summary.get("changes", ()) for line in change["lines"])


def list_settings(text: str) -> set[str]:
    return set(re.findall(r"(?m)^[\w.]+:.*", text))


def test_operator_needs_one_refused_check_and_one_upgrade(run, capsys):
    with capsys.disabled():
        print(f"\n{run.transcript.describe_size()}")
    commands = [command.words[0] for command in run.transcript.commands]
    assert list(zip(commands, run.exit_codes, strict=True)) == [("check", 3), ("upgrade", 0)]


def test_operator_confirms_path_once(run):
    assert run.questions == ["Run these 3 hops in order? [y/N]:"]


def test_check_blocks_on_template_that_target_rejects(run):
    assert "PUT _template/invoices" in run.prerequisites


def test_terminal_shows_each_prerequisite(run):
    assert [line for line in run.prerequisites if line not in run.transcript.commands[0].text] == []


def test_output_fits_terminal(run):
    assert find_overlong_lines(run.transcript.text, COLUMNS) == []


def test_all_nodes_run_target(outcome):
    assert outcome.versions == [VERSIONS[-1]] * len(HOSTS)


def test_every_index_is_in_snapshot_at_each_approval(run):
    assert [approval.unsaved_indices for approval in run.approvals] == [[]] * len(_SOURCES)


def test_no_approval_warns_about_missing_snapshots(run):
    assert [approval.needed_confirmation for approval in run.approvals] == [False] * len(_SOURCES)


def test_each_approval_names_way_back_to_running_version(run):
    ways_back = [approval.summary.get("ways_back") or [{}] for approval in run.approvals]
    assert [ways[-1].get("version") for ways in ways_back] == _SOURCES


def test_result_names_way_back_to_source_of_each_hop(run):
    assert list(dict.fromkeys(way["version"] for way in run.summary.get("ways_back", ()))) == _SOURCES


@pytest.mark.parametrize("field", ["ways_back", "changes"])
def test_path_has_same_summary_as_its_last_task(run, field):
    assert run.path_summary[field] == run.summary[field]


def test_check_names_closed_index(run):
    assert CLOSED_INDEX in run.transcript.commands[0].text


def test_result_names_closed_index(run):
    assert CLOSED_INDEX in join_changes(run)


def test_result_lists_renamed_indices(run):
    renamed = [f"rebuilt-8-{name}" for name in INDICES if name not in {CLOSED_INDEX, KIBANA_INDEX}]
    assert [name for name in renamed if name not in join_changes(run)] == []


def test_check_foresees_edits_of_settings_file(run):
    assert [key for key in _REMOVED_SETTINGS if key not in run.transcript.commands[0].text] == []


def test_result_lists_removed_java_option(run):
    assert "UseConcMarkSweepGC" in join_changes(run)


def test_result_lists_each_edit_of_settings_file(run):
    edited = {
        line.partition(":")[0]
        for host in HOSTS
        for line in list_settings(run.settings_before[host]) ^ list_settings(run.settings_after[host])
    }
    assert edited >= set(_REMOVED_SETTINGS)
    assert sorted(key for key in edited if key not in join_changes(run)) == []


def test_no_document_is_lost(outcome):
    assert outcome.incomplete_indices == []


def test_upgrade_leaves_no_template_of_its_own(outcome):
    assert [name for name in outcome.templates if "shardlift" in name] == []


@pytest.mark.parametrize("template", TEMPLATES)
def test_template_creates_working_index(outcome, template):
    assert outcome.next_indices[template] == {"index": f"{template}-next", "pages": "short"}


def test_alias_rolls_over_into_its_template(outcome):
    assert outcome.rollover == {"index": "orders-000004", "pages": "short"}  # the rebuild has rolled it over once


def test_last_way_back_restores_into_version_that_it_names(run, restore):
    assert (restore.version, restore.errors) == (run.summary["ways_back"][-1]["version"], [])


def test_last_way_back_has_all_documents(restore):
    assert restore.incomplete_indices == []
