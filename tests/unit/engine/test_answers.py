"""Tests that run every call and parser in `engine/` against responses recorded from real nodes.

The assertions are in support/answers. Anything that the test archives cannot run is listed here, together with the
engine source class that writes the response. test_answers_of_classes.py covers those responses.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from shardlift.engine.calls import Call
from shardlift.model import EngineKind
from tests.support.answers import code
from tests.support.answers.recording import ADMIN, DATA, FOLDER, HOW, exchanges, facts_of, references
from tests.support.answers.roles import BEYOND, refusals
from tests.support.answers.scenes import SCENES
from tests.support.answers.stage import replayed

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
# No ISM build is available. test_restore_lifecycle.py uses responses modeled on these classes.
ISM_CLASSES = {
    "cluster_objects.ISM_MANAGED": "RestExplainAction",
    "cluster_objects.ism_managed": "ExplainResponse",
    "cluster_objects.ism_assignment_call": "RestAddPolicyAction, RestRemovePolicyAction",
    "cluster_objects.ism_failure": "ISMStatusResponse",
}
# Calls and parsers for features that only one engine has.
ONLY = {
    ES: {
        *("calls.JOBS", "calls.exclude_from_voting_first", "readiness.AGENTS", "readiness.agents_of"),
        *("readiness.CERTIFICATES", "readiness.expiry_of"),
        *("readiness.DEPRECATIONS", "readiness.deprecations", "readiness._deprecation"),
        *("readiness.DEPRECATIONS_6", "readiness.deprecations_of_6"),
        *("readiness.DATE_FORMATS", "readiness.date_formats"),
        *("restores.PRIVILEGES", "restores.unprivileged"),
        *("read_filters.PRIVILEGES", "read_filters.filters_in_privileges"),
        "read_filters._interpret_error",  # long/engines/test_filtered_accounts.py runs it on OpenSearch
    },
    OS: {
        *("readiness.SECURITY", "readiness.is_old_security", "restores.MAY_DELETE", "restores.forbidden"),
        *("readiness.NESTED", "readiness.has_nested_documents"),
        *("read_filters.account_call", "read_filters.certificate_call", "read_filters.roles_call"),
        *("read_filters._detect_with_plugin", "read_filters._uses_admin_certificate", "read_filters.filters_in_roles"),
        *("authentication.security_config_call", "authentication.parse_domains", "authentication._parse_type"),
        *("authentication._select_enabled", "authentication._find_ldap_traits"),
        *("cluster_objects.ISM_POLICIES", "cluster_objects.ism_policies", *ISM_CLASSES),
    },
}
# Calls and parsers for Elasticsearch features that none of its test archives has.
CLASSES = {
    "calls.exclude_from_voting_first": "RestAddVotingConfigExclusionAction, from 7.0 to 7.7",
    "calls.data_stream": "GetDataStreamAction",
    "indices.RestIndices.write_index": "GetDataStreamAction.Response",
    "calls.modify_data_stream": "DataStreamAction",
    "readiness.deprecations": "DeprecationInfoAction.Response",
    "readiness._deprecation": "DeprecationIssue",
    "readiness.deprecations_of_6": "DeprecationInfoAction.Response; long/engines/test_application_restores.py runs it",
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
    "data_stream_aliases": "DataStreamMetadata",
    "stored_scripts": "ScriptMetadata; long/engines/test_application_restores.py reads real ones",
    **dict.fromkeys(("index_lifecycle", "policies", "policy"), "IndexLifecycleMetadata; the same test"),
    "rolesearch_enabled": "LDAPAuthorizationBackend; long/engines/test_logins.py reads a real one",
    "policy_id": "ExplainResponse of ISM",
    "failed_indices": "ISMStatusResponse",
    "reindex_required": "IndexDeprecationChecker",
    **dict.fromkeys(
        ("level", "url", "resolve_during_rolling_upgrade", "actions", "action_type", "objects"),
        "DeprecationIssue",
    ),
}


@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.parametrize("reference", references())
async def test_a_scene_reads_the_right_values_in_real_answers(reference: str, scene: str) -> None:
    sent: list[tuple[str, Call]] = []
    async with replayed(reference, scene, sent) as stage:
        await SCENES[scene](stage)
    assert bool(sent) == bool(exchanges(reference, scene)), f"the scene has changed; {HOW}"


@dataclass
class Met:
    """The calls and parsers that ran against one engine's recorded responses.

    `by_role`: the calls that were sent to a secured cluster with a role that Shardlift generates.
    """

    names: set[str] = field(default_factory=set)
    by_role: set[str] = field(default_factory=set)


async def _met(engine: EngineKind) -> Met:
    met, known = Met(), code.constants()
    for facts in (one for one in map(facts_of, references()) if one.engine is engine):
        for name, scene in SCENES.items():
            sent: list[tuple[str, Call]] = []
            with code.traced() as trace:
                async with replayed(facts.reference, name, sent) as stage:
                    await scene(stage)
            named = {(by, trace.name_of(call, known)) for by, call in sent}
            met.names |= (trace.ran - code.all_calls()) | {call for _, call in named}
            met.by_role |= {call for by, call in named if by != ADMIN and facts.secured}
    return met


@pytest.mark.parametrize("engine", [ES, OS])
async def test_each_call_and_each_parser_has_real_answers_and_each_call_a_role(engine: EngineKind) -> None:
    met, calls = await _met(engine), code.all_calls()
    theirs = ONLY[OS if engine is ES else ES]
    unmet = (calls | code.parsers().keys()) - met.names - theirs
    listed = set(CLASSES if engine is ES else ISM_CLASSES)
    assert unmet <= listed, f"let a scene in tests/support/answers use them, and {HOW}; or name their class in CLASSES"
    assert (listed | theirs) & met.names == set(), "these have real answers now"
    beyond = set().union(*BEYOND.values())
    without_role = (calls & met.names) - met.by_role - beyond - UNSECURED
    assert without_role == set(), "send them as `reader` or `upgrader`, or add them to BEYOND and to the manual"
    assert beyond & met.by_role == set()
    assert beyond | listed | theirs <= calls | code.parsers().keys(), "these no longer exist"


def _keys(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        yield from value
        value = list(value.values())
    for inner in value if isinstance(value, list) else ():
        yield from _keys(inner)


def test_each_field_that_a_parser_reads_is_in_a_real_answer() -> None:
    """Running a parser is not enough, because reading a field that no engine writes raises no error."""
    real = {key for reference in references() for one in exchanges(reference) for key in _keys(one.answer)}
    read = {name for parser in code.parsers().values() for name in code.fields_of(parser)}
    assert read - real == FIELDS.keys(), f"show new ones in a scene, and {HOW}; or name their class in FIELDS"


@pytest.mark.parametrize("reference", references())
def test_the_engines_refused_nothing_to_the_printed_roles(reference: str) -> None:
    """Check the roles as they were recorded. long/engines/test_roles.py tests the current definitions."""
    assert refusals(exchanges(reference)) == []


def test_recordings_name_no_folder_of_their_machine() -> None:
    assert {facts_of(one).engine for one in references() if facts_of(one).secured} == {ES, OS}
    for file in DATA.glob("*/*"):
        folders = set(re.findall(r"/(?:tmp|home|root|work|var|opt|usr|Users)/[\w./-]*", file.read_text()))
        assert folders == set(), f"{file.name} should say {FOLDER}"


async def test_a_changed_request_says_how_to_record_again() -> None:
    async with replayed(references()[0], "settings", []) as stage:
        with pytest.raises(pytest.fail.Exception, match=r"never answered .*other.*tools/record_answers\.py"):
            await stage.upgrader.put_setting("transient", "other", "1")
