"""Tests that run every call and parser in `engine/` against responses recorded from real nodes.

The assertions are in support/answers. Anything that the test archives cannot run is listed here, together with the
engine source class that writes the response. test_synthetic_responses.py covers those responses.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from shardlift.engine.calls import Call
from shardlift.model import EngineKind
from tests.support.answers import engine_introspection
from tests.support.answers.recording import (
    ADMIN,
    DATA,
    PLACEHOLDER_DIR,
    RECORD_HINT,
    list_recorded_releases,
    load_cluster_info,
    load_exchanges,
)
from tests.support.answers.roles import UNGRANTED_CALLS, find_denied_requests
from tests.support.answers.scene_context import open_replay_context
from tests.support.answers.scenes import SCENES

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
# The test archives lack ISM. test_sim_ism.py parses responses of the real plugin.
ISM_CLASSES = {
    **dict.fromkeys(("ism.ISM_MANAGED", "ism.build_explain_call"), "RestExplainAction"),
    **dict.fromkeys(("ism.parse_positions", "ism._parse_position", "ism.parse_shown_policy"), "ExplainResponse"),
    **dict.fromkeys(("ism.parse_entries", "ism.RestIsm._explain"), "ExplainResponse"),
    **dict.fromkeys(
        ("backend_roles.FILTER_SETTINGS", "backend_roles.may_hide_policies", "backend_roles.parse_enabled_filters"),
        "IndexManagementSettings, SnapshotManagementSettings; test_policy_filters.py runs them",
    ),
    "ism.build_assignment_call": "RestAddPolicyAction, RestChangePolicyAction, RestRemovePolicyAction",
    "ism.parse_failure_reasons": "ISMStatusResponse",
    **dict.fromkeys(
        (
            *("ism_status.PLUGIN_SETTINGS", "ism_status.parse_plugin_settings", "ism_status._parse_error"),
            *("snapshot_policies.SM_RUNS", "snapshot_policies.parse_sm_runs", "snapshot_policies._parse_sm_run"),
        ),
        "ManagedIndexSettings, ExplainResponse, ExplainSMPolicyResponse; test_policy_status.py parses real ones",
    ),
}
# The test archives lack ILM and SLM.
ILM_CLASSES = dict.fromkeys(
    (
        *("lifecycle.POLICY_STATE", "lifecycle.parse_policy_state", "lifecycle._parse_index_policies"),
        *("lifecycle.ILM_EXPLAIN", "lifecycle.parse_ilm_errors", "lifecycle._parse_failures"),
        *("lifecycle.POLL_INTERVAL", "lifecycle.parse_poll_interval", "snapshot_policies.parse_slm_policies"),
    ),
    "LifecycleExecutionState, ExplainLifecycleResponse, SnapshotLifecycleMetadata; test_policy_status.py parses real "
    "ones, and long/engines/test_lifecycle_calls.py runs ILM's",
)
# Calls and parsers for features that only one engine has.
ENGINE_SPECIFIC = {
    ES: {
        *("calls.JOBS", "calls.build_legacy_voting_exclusion_call", "readiness.AGENTS", "readiness.parse_user_agents"),
        *("readiness.CERTIFICATES", "readiness.parse_certificate_expiry"),
        *("readiness.DEPRECATIONS", "readiness.parse_deprecations", "readiness._parse_deprecation"),
        *("readiness.DEPRECATIONS_6", "readiness.parse_v6_deprecations"),
        *("readiness.DATE_FORMATS", "readiness.parse_date_formats"),
        *("readiness.LEGACY_TEMPLATES", "readiness._add_dynamic_date_formats"),
        *("restores.PRIVILEGES", "restores.parse_missing_privileges"),
        *("restores.build_explain_policies_call", "restores.parse_explained_steps"),
        *("index_roles.ROLES", "index_roles.parse_index_roles", "cluster_objects.build_move_to_step_call"),
        *("index_roles.API_KEYS", "index_roles.parse_api_keys", "index_roles._parse_grants"),
        *ILM_CLASSES,
        "snapshot_policies.SLM_POLICIES",
        *("read_filters.PRIVILEGES", "read_filters.parse_privilege_filters"),
        "read_filters._interpret_error",  # long/engines/test_filtered_accounts.py runs it on OpenSearch
    },
    OS: {
        *(
            "readiness.SECURITY",
            "readiness.is_legacy_security_format",
            "restores.MAY_DELETE",
            "restores.MAY_SNAPSHOT",
            "restores.parse_denied_privilege",
        ),
        *UNGRANTED_CALLS["`reindex --system-indices`"],
        *(f"system_indices.RestSystemIndices.{name}" for name in ("fetch_documents", "create_documents")),
        "system_indices.parse_document",
        *("readiness.NESTED", "readiness.has_nested_documents"),
        *("read_filters.build_account_call", "read_filters.build_whoami_call", "read_filters.build_roles_call"),
        *(
            "read_filters._detect_plugin_filters",
            "read_filters._has_admin_certificate",
            "read_filters.parse_role_filters",
            "index_roles.parse_plugin_roles",
        ),
        *("authentication.build_security_config_call", "authentication.parse_domains", "authentication._parse_type"),
        *("authentication._select_enabled_domains", "authentication._iter_ldap_group_lookup_tags"),
        *("snapshot_policies.SM_POLICIES", "snapshot_policies.parse_sm_repositories"),
        *("ism.ISM_POLICIES", "ism.parse_policies", "cluster_objects.parse_sm_policies", *ISM_CLASSES),
    },
}
# Calls and parsers for Elasticsearch features that none of its test archives has.
CLASSES = {
    "calls.build_legacy_voting_exclusion_call": "RestAddVotingConfigExclusionAction, from 7.0 to 7.7",
    "cluster_objects.build_move_to_step_call": "RestMoveToStepAction; long/engines/test_lifecycle_calls.py runs it",
    **ILM_CLASSES,
    "calls.build_modify_data_stream_call": "DataStreamAction",
    "restores.build_delete_data_stream_call": "RestDeleteDataStreamAction",
    "restores.build_explain_policies_call": "RestExplainLifecycleAction; test_restore_placement.py in long/ runs it",
    "restores.parse_explained_steps": "IndexLifecycleExplainResponse; the same test",
    "readiness.parse_deprecations": "DeprecationInfoAction.Response",
    "readiness._parse_deprecation": "DeprecationIssue",
    "readiness.parse_v6_deprecations": (
        "DeprecationInfoAction.Response; long/engines/test_application_restores.py runs it"
    ),
}
# Calls sent only to releases that were recorded without security. long/engines/test_application_restores.py runs the
# first two with the generated role. The last needs the same privilege as `calls.STATS`.
UNSECURED = {"readiness.DEPRECATIONS_6", "readiness.DATE_FORMATS", "readiness.NESTED"}
# Fields that appear in no recorded response.
FIELDS = {
    "cluster_manager_node": "ClusterState of OpenSearch, for the metric of that name",
    "index.version.compatibility": "IndexMetadata",
    "node_shutdown": "NodesShutdownMetadata",
    "upgrade_mode": "MlMetadata, TransformMetadata",
    "stored_scripts": "ScriptMetadata; long/engines/test_application_restores.py reads real ones",
    **dict.fromkeys(("index_lifecycle", "policies"), "IndexLifecycleMetadata; the same test"),
    **dict.fromkeys(("ilm", "phase", "step", "creation_date"), "LifecycleExecutionState"),
    **dict.fromkeys(("snapshot_lifecycle", "schedule"), "SnapshotLifecycleMetadata"),
    **dict.fromkeys(("snapshot_config", "creation"), "SMPolicy, in GetSMPoliciesResponse"),
    "lifecycle_date_millis": "IndexLifecycleExplainResponse",
    "operation_mode": "IndexLifecycleMetadata",
    **dict.fromkeys(("lifecycle_operation", "ilm_operation_mode", "slm_operation_mode"), "LifecycleOperationMetadata"),
    "index.lifecycle.prefer_ilm": "IndexSettings",
    **dict.fromkeys(
        (
            *("step_info", "previous_step_info", "step_time", "step_time_millis", "is_auto_retryable_error"),
            *("failed_step_retry_count", "last_success", "last_failure", "last_retry_time", "latest_execution", "info"),
        ),
        "LifecycleExecutionState, SnapshotLifecyclePolicyMetadata, ActionMetaData, SMMetadata; test_policy_status.py "
        "reads real ones",
    ),
    "rolesearch_enabled": "LDAPAuthorizationBackend; long/engines/test_logins.py reads a real one",
    **dict.fromkeys(
        ("policy_id", "policy_seq_no", "policy_primary_term", "policy_completed", "transition_to"),
        "ManagedIndexMetaData of ISM; test_sim_ism.py reads real ones",
    ),
    **dict.fromkeys(("retry_info", "start_time", "step_status"), "ManagedIndexMetaData of ISM; the same test"),
    **dict.fromkeys(("lifecycle", "data_retention"), "DataStream, DataStreamLifecycle"),
    "failed_indices": "ISMStatusResponse",
    "reindex_required": "IndexDeprecationChecker",
    **dict.fromkeys(
        ("level", "url", "resolve_during_rolling_upgrade", "actions", "action_type", "objects"),
        "DeprecationIssue",
    ),
}


@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.parametrize("reference", list_recorded_releases())
async def test_recorded_responses_are_parsed_correctly(reference: str, scene: str) -> None:
    sent: list[tuple[str, Call]] = []
    async with open_replay_context(reference, scene, sent) as stage:
        await SCENES[scene](stage)
    assert bool(sent) == bool(load_exchanges(reference, scene)), f"the scene has changed; {RECORD_HINT}"


@dataclass
class ReplayCoverage:
    """The calls and parsers that ran against one engine's recorded responses.

    `by_role`: the calls that were sent to a secured cluster with a role that Shardlift generates.
    """

    names: set[str] = field(default_factory=set)
    by_role: set[str] = field(default_factory=set)


async def _measure_coverage(engine: EngineKind) -> ReplayCoverage:
    covered, known = ReplayCoverage(), engine_introspection.find_call_constants()
    for facts in (info for info in map(load_cluster_info, list_recorded_releases()) if info.engine is engine):
        for name, scene in SCENES.items():
            sent: list[tuple[str, Call]] = []
            with engine_introspection.trace_engine_calls() as trace:
                async with open_replay_context(facts.reference, name, sent) as stage:
                    await scene(stage)
            named = {(by, trace.get_call_name(call, known)) for by, call in sent}
            covered.names |= (trace.ran - engine_introspection.find_all_calls()) | {call for _, call in named}
            covered.by_role |= {call for by, call in named if by != ADMIN and facts.secured}
    return covered


@pytest.mark.slow
@pytest.mark.parametrize("engine", [ES, OS])
async def test_recordings_cover_all_calls_and_parsers_with_generated_roles(engine: EngineKind) -> None:
    covered, calls = await _measure_coverage(engine), engine_introspection.find_all_calls()
    other_engine = ENGINE_SPECIFIC[OS if engine is ES else ES]
    uncovered = (calls | engine_introspection.find_parsers().keys()) - covered.names - other_engine
    listed = set(CLASSES if engine is ES else ISM_CLASSES)
    assert uncovered <= listed, (
        f"use them in a scene in tests/support/answers, and {RECORD_HINT}; or name their class in CLASSES"
    )
    assert (listed | other_engine) & covered.names == set(), "these now have recorded responses"
    beyond = set().union(*UNGRANTED_CALLS.values())
    without_role = (calls & covered.names) - covered.by_role - beyond - UNSECURED
    assert without_role == set(), "send them as `reader` or `upgrader`, or add them to UNGRANTED_CALLS and the manual"
    assert beyond & covered.by_role == set()
    assert beyond | listed | other_engine <= calls | engine_introspection.find_parsers().keys(), "these no longer exist"


def _iter_keys(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        yield from value
        value = list(value.values())
    for inner in value if isinstance(value, list) else ():
        yield from _iter_keys(inner)


def test_every_parsed_field_appears_in_a_recorded_response() -> None:
    """Running a parser is not enough, because reading a field that no engine writes raises no error."""
    real = {
        key
        for reference in list_recorded_releases()
        for exchange in load_exchanges(reference)
        for key in _iter_keys(exchange.answer)
    }
    read = {
        name
        for parser in engine_introspection.find_parsers().values()
        for name in engine_introspection.find_json_keys(parser)
    }
    assert read - real == FIELDS.keys(), f"show new ones in a scene, and {RECORD_HINT}; or name their class in FIELDS"


@pytest.mark.parametrize("reference", list_recorded_releases())
def test_generated_roles_cause_no_permission_errors_in_recordings(reference: str) -> None:
    """Check the roles as they were recorded. long/engines/test_roles.py tests the current definitions."""
    assert find_denied_requests(load_exchanges(reference)) == []


def test_recordings_contain_no_local_paths() -> None:
    assert {
        load_cluster_info(reference).engine
        for reference in list_recorded_releases()
        if load_cluster_info(reference).secured
    } == {
        ES,
        OS,
    }
    for file in DATA.glob("*/*"):
        paths = set(re.findall(r"/(?:tmp|home|root|work|var|opt|usr|Users)/[\w./-]*", file.read_text()))
        assert paths == set(), f"{file.name} should contain {PLACEHOLDER_DIR}"


async def test_unrecorded_request_fails_with_recording_instructions() -> None:
    async with open_replay_context(list_recorded_releases()[0], "settings", []) as stage:
        with pytest.raises(pytest.fail.Exception, match=r"no recorded response .*other.*tools/record_answers\.py"):
            await stage.upgrader.put_setting("transient", "other", "1")
