"""Tests that an engine's destructive advice is never quoted without a warning.

The logs are recorded from real nodes. The other messages are from the server JAR of Elasticsearch 8.19.0.
"""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from shardlift.engine.explanations import parse_explanation
from shardlift.engine.failures import format_engine_error
from shardlift.engine_logs.failure_cause import find_cause
from shardlift.hosts.agent.last_start import explain_local_failure, explain_sandbox_failure
from shardlift.hosts.agent.node import AgentResponse, NodeAgent
from shardlift.hosts.compose.driver import ComposeDriver
from shardlift.messages.destructive_advice import add_warnings, strip_warnings
from shardlift.processes.subprocesses import format_output_suffix
from shardlift.server.css.documents import format_evidence_line
from shardlift.server.web.views.cluster import highlight_cause
from shardlift.summary.wording import truncate_cause
from tests.support.engine.start_logs import load_start_log

WARNING = "[Shardlift warning: "
DELETES_SHARDS = "the repurpose tool deletes all shards"
LOG = load_start_log("opensearch-no-data-role")
ADVICE = next(line for line in reversed(LOG) if "repurpose" in line)


@pytest.mark.parametrize(
    ("case", "roles"),
    [
        ("elasticsearch-no-data-role", "the data role"),
        ("opensearch-no-data-role", "the data role"),
        ("elasticsearch-no-roles", "(data, master)"),
        ("opensearch-no-roles", "(data, cluster_manager)"),
    ],
)
def test_failed_start_warns_about_repurpose_and_gives_safe_fix(case: str, roles: str) -> None:
    log = load_start_log(case)
    response = AgentResponse("".join(f"console\t{line}\n" for line in log).encode())
    cause = find_cause(log)
    assert strip_warnings(cause).endswith("-node repurpose' tool to clean up")
    assert any(kind for _, kind in highlight_cause(log, cause))
    for quote in (cause, truncate_cause(cause), explain_local_failure(response), explain_sandbox_failure(response)):
        assert (quote.count(WARNING), DELETES_SHARDS in quote) == (1, True)
        assert f"{roles} back to node.roles" in quote


@pytest.mark.parametrize("part", [ADVICE[:400], ADVICE[200:]], ids=["start", "end"])
def test_warning_survives_truncation(part: str) -> None:
    assert DELETES_SHARDS in find_cause([part])
    assert DELETES_SHARDS in explain_sandbox_failure(AgentResponse(f"cause\t{part}\n".encode()))
    assert DELETES_SHARDS in format_evidence_line({"log": [add_warnings(part)]})
    assert DELETES_SHARDS in format_output_suffix(part)


async def test_log_tails_warn_on_each_line_with_advice() -> None:
    agent = SimpleNamespace(_call=AsyncMock(return_value="\n".join(LOG).encode()))
    compose = Mock(_services=AsyncMock(read_log=AsyncMock(return_value=LOG)))
    for tail in (await NodeAgent.read_log_tail(agent, "unit", 200), await ComposeDriver.read_log_tail(compose, Mock())):
        assert [DELETES_SHARDS in line for line in tail] == ["repurpose" in line for line in LOG]
        assert find_cause(tail) == find_cause(LOG)


def test_json_record_with_warning_is_still_parsed() -> None:
    record = json.dumps({"level": "ERROR", "message": ADVICE})
    assert find_cause([add_warnings(record)]) == find_cause(LOG)


@pytest.mark.parametrize("index", ["books", "b" * 255], ids=["whole", "truncated"])
def test_rest_error_warns_about_deleting_index(index: str) -> None:
    reason = (
        f"cannot restore index [{index}] because an open index with same name already exists in the cluster. Either "
        "close or delete the existing index or restore the index under a different name by providing a rename pattern "
        "and replacement name"
    )
    error = {"type": "snapshot_restore_exception", "reason": reason}
    assert "discards its current documents" in format_engine_error({"error": error}, "")


def test_allocation_decision_warns_about_empty_primary() -> None:
    explanation = (
        "shard has failed to be restored from the snapshot [own:all] - manually close or delete the index [books] in "
        "order to retry to restore the snapshot again or use the reroute API to force the allocation of an empty "
        "primary shard. Details: [restore_source[own/all]]"
    )
    decider = {"decider": "restore_in_progress", "decision": "NO", "explanation": explanation}
    body = {"can_allocate": "no", "node_allocation_decisions": [{"node_name": "one", "deciders": [decider]}]}
    assert "discards its documents" in parse_explanation(Mock(), body).decisions[0].explanation


@pytest.mark.parametrize(
    "text",
    [
        "elasticsearch-node unsafe-bootstrap",
        "opensearch-node detach-cluster",
        "elasticsearch-node override-version",
        "elasticsearch-node remove-customs",
        "opensearch-node remove-settings",
        "elasticsearch-shard remove-corrupted-data",
        "Please confirm by setting the accept_data_loss parameter to true",
        "can only be changed by deleting the contents of the node's data path(s).",
        "Revert this node to version [7.17.29] and delete any indices with versions earlier than [7.0.0]",
    ],
)
def test_warning_is_added_once_and_can_be_stripped(text: str) -> None:
    warned = add_warnings(text)
    assert (warned.count(WARNING), add_warnings(warned), strip_warnings(warned)) == (1, warned, text)


def test_harmless_text_is_unchanged() -> None:
    lines = [*load_start_log("opensearch-secured-healthy"), "no such index [repurpose]"]
    assert [*map(add_warnings, lines)] == lines
