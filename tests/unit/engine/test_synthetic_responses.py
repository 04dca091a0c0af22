"""Tests for the parsers of features that the test archives lack.

Each test cites the engine classes that write the response. If real nodes respond to the same request with different
content, the test starts from their recorded response.
"""

import pytest

from shardlift.engine import calls, parsers, readiness, snapshots
from shardlift.engine.rest import RestEngine
from shardlift.model.backups import Mount
from shardlift.simulator.responses import apply_filter_path
from tests.support.answers.recording import (
    UPGRADER,
    Exchange,
    ReplayTransport,
    format_request,
    load_cluster_info,
    load_recorded_response,
)

ES_7, ES_8, ES_9 = "elasticsearch:7.17.29", "elasticsearch:8.19.21", "elasticsearch:9.2.4"


def make_state_with_tasks(reference: str, *names: str, **more: object) -> dict:
    """Return a recorded cluster state with extra persistent tasks, copied from the engine's `health-node` task."""
    (real,) = load_recorded_response(reference, "settings", calls.JOBS)["metadata"]["persistent_tasks"]["tasks"]
    tasks = [{"task": {name: real["task"]["health-node"]}} for name in names]
    return {"metadata": {"persistent_tasks": {"tasks": [real, *tasks]}, **more}}


@pytest.mark.parametrize("reference", [ES_8, ES_9])
@pytest.mark.parametrize(
    ("names", "modes", "working"),
    [
        (["xpack/ml/job", "xpack/ml/datafeed"], {}, {"ml"}),
        (["xpack/ml/data_frame/analytics", "data_frame/transforms"], {"ml": False}, {"ml", "transform"}),
        (["xpack/ml/job", "data_frame/transforms"], {"ml": True}, {"transform"}),
        (["xpack/ml/job", "data_frame/transforms"], {"ml": False, "transform": True}, {"ml"}),
    ],
)
def test_ml_and_transform_jobs_are_parsed(
    reference: str, names: list[str], modes: dict[str, bool], working: set[str]
) -> None:
    """Task names come from `MlTasks` and `TransformField`; upgrade modes from `MlMetadata` and `TransformMetadata`."""
    metadata = {feature: {"upgrade_mode": on} for feature, on in modes.items()}
    assert parsers.parse_active_features(make_state_with_tasks(reference, *names, **metadata)) == working


@pytest.mark.parametrize(("reference", "paused"), [(ES_7, {"ml"}), (ES_8, {"ml", "transform"})])
async def test_transforms_are_ignored_if_version_cannot_pause_them(reference: str, paused: set[str]) -> None:
    """`SetTransformUpgradeModeAction` was added in Elasticsearch 8.18."""
    responses = [
        (call, load_recorded_response(reference, "settings", call)) for call in (calls.IDENTITY, calls.VERSIONS)
    ]
    responses.append((calls.JOBS, make_state_with_tasks(ES_8, "xpack/ml/job", "data_frame/transforms")))
    known = [Exchange(UPGRADER, format_request(call), 200, response) for call, response in responses]
    async with RestEngine(ReplayTransport(load_cluster_info(reference), UPGRADER, known, [])) as engine:
        assert await engine.fetch_active_features() == paused


def test_node_shutdown_metadata_is_parsed() -> None:
    """The response follows `NodesShutdownMetadata` and `SingleNodeShutdownMetadata`, in both 7.17 and 8.19."""
    nodes = {name: {"node_id": name, "type": "RESTART", "reason": "patch", "node_seen": True} for name in ("i1", "i2")}
    assert parsers.parse_node_shutdowns({"metadata": {"node_shutdown": {"nodes": nodes}}}) == {"i1", "i2"}


def test_deprecations_are_parsed() -> None:
    """The response follows `DeprecationInfoAction.Response` and `DeprecationIssue`.

    `IndexDeprecationChecker` writes `reindex_required`.
    """

    def make_issue(level: str, **more: object) -> dict[str, object]:
        return {
            "level": level,
            "message": "m",
            "url": "u",
            "details": "d",
            "resolve_during_rolling_upgrade": False,
        } | more

    removal = {"actions": [{"action_type": "remove_settings", "objects": ["a.b"]}]}
    response = {
        "cluster_settings": [make_issue("warning", _meta=removal)],
        "node_settings": [make_issue("critical", resolve_during_rolling_upgrade=True)],
        "index_settings": {"logs-2020.01": [make_issue("critical", _meta={"reindex_required": True})]},
        "ml_settings": [],
    }
    paths = [path.split(".") for path in readiness.DEPRECATIONS.params["filter_path"].split(",")]
    setting, node, index = readiness.parse_deprecations(apply_filter_path(response, paths))
    assert (setting.group, setting.critical, setting.settings, setting.details) == (
        "cluster_settings",
        False,
        ("a.b",),
        "d",
    )
    assert (node.subject, node.critical, node.resolved_by_upgrade, node.message, node.url) == ("", True, True, "m", "u")
    assert (index.subject, index.critical, index.needs_rebuild, index.resolved_by_upgrade) == (
        "logs-2020.01",
        True,
        True,
        False,
    )


@pytest.mark.parametrize(
    ("reference", "name", "uuid"),
    [
        (ES_8, "index.store.snapshot.snapshot_name", "index.store.snapshot.snapshot_uuid"),
        (
            "opensearch:2.19.4",
            "index.searchable_snapshot.snapshot_id.name",
            "index.searchable_snapshot.snapshot_id.uuid",
        ),
    ],
)
def test_mounted_indices_are_parsed(reference: str, name: str, uuid: str) -> None:
    """The setting names come from Elasticsearch's `SearchableSnapshotsSettings` and OpenSearch's `IndexSettings`."""
    state = load_recorded_response(reference, "backups", snapshots.MOUNTS)
    state["metadata"]["indices"]["later"]["settings"] |= {name: "nightly", uuid: "u1"}
    assert snapshots.parse_mounted_indices(state) == (Mount("later", "nightly", "u1"),)
