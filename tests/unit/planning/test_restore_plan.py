"""Tests for restore planning: index selection, renaming and rejected requests."""

import re
from dataclasses import replace
from itertools import product

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import EngineKind, ObservedNode, ObservedSnapshot, SnapshotState, Version
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.restore import NameKind, RestoreOptions, SnapshotContents
from shardlift.model.values import InvalidValueError
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.plan import RestoreContext, RestorePlan, plan_restore, require_compatible_snapshot

LOGS = (".ds-logs-2026.01.05-000001", ".rebuilt-8-ds-logs-2026.01.06-000002")
INDICES = ("books", "films", ".security-7", ".kibana_1", ".ds-logs-7-000001", ".ds-ilm-history-5-000001", *LOGS)
ALL = SnapshotContents(INDICES, ("ilm-history-5", "logs", "logs-7"), sizes=dict.fromkeys(INDICES, 10))


def make_restore_plan(
    wanted: str = "", rename: str = "", contents: SnapshotContents = ALL, **taken: NameKind
) -> RestorePlan:
    return plan_restore(contents, wanted, RenamePattern.from_template(rename), taken)


def test_default_restore_includes_data_streams_but_not_system_indices() -> None:
    plan = make_restore_plan()
    assert plan.names == ("books", "films", *LOGS, ".ds-logs-7-000001", "logs", "logs-7")
    assert (plan.aliases, plan.bytes) == (True, 50)
    assert plan.left_out == (".kibana_1", ".security-7", "ilm-history-5")
    assert [*make_restore_plan("logs").indices] == [*LOGS]
    assert make_restore_plan("*s,-f*,-logs").names == ("books",)
    assert make_restore_plan("logs-7", "old-*").indices == {".ds-logs-7-000001": ".ds-old-logs-7-000001"}


@pytest.mark.parametrize("kind", NameKind)
@pytest.mark.parametrize("name", ["books", "logs"])
def test_restore_rejects_name_already_in_use(kind: NameKind, name: str) -> None:
    with pytest.raises(RefusedError, match=f"{name} .*{kind}"):
        make_restore_plan(**{name: kind})
    with pytest.raises(RefusedError, match=f"{name}_2 .*{kind}"):
        make_restore_plan(name, "*_2", **{f"{name}_2": kind})
    assert make_restore_plan(name, "*_2", **{name: kind}).names[-1] == name


def test_data_stream_restore_detects_closed_index_with_custom_name(wording) -> None:
    contents = replace(ALL, indices=(*INDICES, ".added-by-hand"))
    with pytest.raises(RefusedError, match="added-by-hand") as raised:
        plan_restore(contents, "logs", RenamePattern(), {".added-by-hand": NameKind.CLOSED})
    assert raised.value.message == wording


def test_aliases_are_restored_only_if_no_conflict_is_possible() -> None:
    assert not make_restore_plan("books", "old-*").aliases
    assert not make_restore_plan("books", shelf=NameKind.ALIAS).aliases
    assert plan_restore(ALL, "books", RenamePattern(), {".security": NameKind.ALIAS, "films": NameKind.INDEX}).aliases


def test_partial_snapshot_restores_only_complete_indices(wording) -> None:
    partial = replace(ALL, incomplete=frozenset({"films"}))
    with pytest.raises(RefusedError, match="films") as raised:
        make_restore_plan(contents=partial)
    assert raised.value.message == wording
    assert "films" not in make_restore_plan("*,-films", contents=partial).indices


@pytest.mark.parametrize(
    ("wanted", "rename"),
    [
        pytest.param("boks", "", id="unknown_name"),
        pytest.param("x*", "", id="no_match"),
        pytest.param(".security-7", "", id="system_index"),
        pytest.param("books,films", "one", id="same_new_name"),
        pytest.param("books", ".*", id="leading_dot"),
        pytest.param("books", "_*", id="leading_underscore"),
        pytest.param("books", "*" * 60, id="too_long"),
    ],
)
def test_invalid_selection_or_rename_raises_usage_error(wanted: str, rename: str, wording) -> None:
    with pytest.raises(UsageError) as raised:
        make_restore_plan(wanted, rename)
    assert raised.value.message == wording


@pytest.mark.slow
def test_predicted_names_match_engine_rename_pattern() -> None:
    names = ["".join(letters) for count in range(1, 6) for letters in product("ab.", repeat=count)]
    for start, before, group, after, end in product(
        ("", "^"), ("", "a", "a.", "aa"), ("", "(.+)", "(.*)"), ("", "a", "ab"), ("", "$")
    ):
        if before + group + after:
            renaming = RenamePattern.from_java_regex(f"{start}{before}{group}{after}{end}", "x$1y" if group else "x")
            expected = [re.sub(renaming.pattern, renaming.replacement.replace("$1", r"\g<1>"), name) for name in names]
            assert [*map(renaming.apply, names)] == expected, renaming
            assert RenamePattern.from_java_regex(renaming.pattern, renaming.replacement) == renaming
    assert RenamePattern.from_java_regex("(.*)", "old-$1").pattern == "^(.*)"


@pytest.mark.parametrize(
    ("pattern", "replacement"),
    [("(.+)", ""), ("", "a"), ("(a|b)", "$1"), ("(.+)-(.+)", "$1"), ("a", "$1"), ("(.+)", "$2"), ("(.+)", "A$1"),
     ("a.+", "b"), ("a+", "b"), ("a.*", "b")],
)  # fmt: skip
def test_unsupported_rename_pattern_is_rejected(pattern: str, replacement: str) -> None:
    with pytest.raises(InvalidValueError):
        RenamePattern.from_java_regex(pattern, replacement)


@pytest.mark.parametrize(
    ("taken_by", "runs", "readable"),
    [
        ("2.19.4", "opensearch:2.19.4", True),
        ("2.19.4", "opensearch:3.4.0", True),
        ("3.4.0", "opensearch:2.19.4 opensearch:3.4.0", False),
        ("7.10.2", "opensearch:1.3.20", True),
        ("7.17.29", "opensearch:2.19.4", False),
        ("2.19.4", "elasticsearch:8.19.21", False),
        ("8.19.0-8.19.21", "elasticsearch:8.19.4", True),
        ("8.19.0-8.19.21", "elasticsearch:7.17.29", False),
        ("8505000", "elasticsearch:8.19.4", True),
    ],
)
def test_restore_is_rejected_if_any_node_is_older_than_snapshot(
    taken_by: str, runs: str, readable: bool, wording
) -> None:
    snapshot = ObservedSnapshot("one", SnapshotState.SUCCESS, (), None, None, 0, 0, taken_by)
    releases = (reference.split(":") for reference in runs.split())
    nodes = [
        ObservedNode("", "", "", "", EngineKind(kind), Version.parse(at), frozenset(), {}, ()) for kind, at in releases
    ]
    if readable:
        require_compatible_snapshot(snapshot, "books", nodes)
    else:
        with pytest.raises(RefusedError, match="books") as raised:
            require_compatible_snapshot(snapshot, "books", nodes)
        assert raised.value.message == wording


REPLACE = RestoreContext(RestoreOptions(replace=True))
FEATURES = replace(ALL, feature_states={"kibana": (".kibana_1",), "security": (".security-7",), "tasks": (".tasks",)})


def test_system_indices_are_restored_if_requested_explicitly() -> None:
    assert make_restore_plan(".kibana*").names == (".kibana_1",)
    assert make_restore_plan(".kibana_1", "old*").indices == {".kibana_1": "old.kibana_1"}
    assert make_restore_plan("books,.*").names == ("books",)
    live = plan_restore(ALL, "books,.kibana*", RenamePattern(), {".kibana_1": NameKind.INDEX})
    assert (live.names, live.left_out) == (("books",), (".kibana_1",))
    assert not plan_restore(ALL, ".kibana_1", RenamePattern(), {".kibana": NameKind.ALIAS}).aliases


def test_existing_audit_log_index_does_not_block_restore() -> None:
    log = "security-auditlog-2026.01.05"
    contents = SnapshotContents(("books", log))
    assert plan_restore(contents, "", RenamePattern(), {log: NameKind.INDEX}).left_out == (log,)
    assert log in plan_restore(contents, "", RenamePattern(), {}).names
    with pytest.raises(RefusedError):
        plan_restore(contents, f"books,{log}", RenamePattern(), {log: NameKind.INDEX})


def test_elasticsearch_8_restores_kibana_as_feature_state(wording) -> None:
    context, live = RestoreContext(features_only=True), {".kibana_8.19.0_001": NameKind.INDEX}
    plan = plan_restore(FEATURES, ".kibana*", RenamePattern(), {}, context)
    assert (plan.names, plan.feature_states, [*plan.indices], plan.is_destructive) == (
        (),
        ("kibana",),
        [".kibana_1"],
        True,
    )
    with pytest.raises(RefusedError, match="kibana_8"):
        plan_restore(FEATURES, ".kibana*", RenamePattern(), live, context)
    with pytest.raises(UsageError) as raised:
        plan_restore(FEATURES, ".kibana*", RenamePattern.from_template("old*"), {}, context)
    assert raised.value.message == wording


def test_security_feature_state_must_be_requested_explicitly(wording) -> None:
    def plan_feature_states(**options: object) -> tuple[str, ...]:
        return plan_restore(
            FEATURES, "-*", RenamePattern(), {}, RestoreContext(RestoreOptions(**options))
        ).feature_states

    assert plan_feature_states(global_state=True) == ("kibana", "tasks")
    assert plan_feature_states(global_state=True, feature_states=("security",)) == ("security",)
    with pytest.raises(UsageError, match="fleet") as raised:
        plan_feature_states(feature_states=("fleet",))
    assert raised.value.message == wording


def test_restore_with_replace_option_overwrites_indices_but_not_aliases() -> None:
    plan = plan_restore(ALL, "books,films", RenamePattern(), {"books": NameKind.CLOSED}, REPLACE)
    assert (plan.replaced, plan.aliases) == (("books",), False)
    with pytest.raises(RefusedError, match=f"books .*{NameKind.ALIAS}"):
        plan_restore(ALL, "books", RenamePattern(), {"books": NameKind.ALIAS}, REPLACE)


def test_backing_indices_are_restored_into_existing_data_stream(wording) -> None:
    first, second, third = (f".ds-logs-00000{number}" for number in (1, 2, 3))
    contents = SnapshotContents((first, second), ("logs",))

    def plan_replacement(wanted: str, *members: str) -> RestorePlan:
        existing = {"logs": NameKind.DATA_STREAM} | dict.fromkeys(members, NameKind.INDEX)
        return plan_restore(contents, wanted, RenamePattern(), existing, replace(REPLACE, streams={"logs": members}))

    assert plan_replacement(first, first, second).names == (first,)
    plan = plan_replacement("logs", second, third)
    assert (plan.names, plan.replaced, plan.detached) == ((first, second), (second,), {first: "logs"})
    with pytest.raises(RefusedError, match="logs") as raised:
        plan_replacement("logs", first)
    assert raised.value.message == wording


def test_saved_aliases_are_used_to_detect_conflicts() -> None:
    context = RestoreContext(saved_objects=ClusterObjects(aliases={"books": {"shelf": {}}}))
    assert plan_restore(ALL, "books", RenamePattern(), {"logs": NameKind.ALIAS}, context).aliases
    assert not plan_restore(ALL, "books", RenamePattern(), {"shelf": NameKind.ALIAS}, context).aliases


def test_similarly_named_index_is_not_treated_as_backing_index() -> None:
    members = (".ds-logs-000001", "partial-.ds-logs-2026.01.05-000002", ".fs-logs-2026.01.05-000003")
    contents = SnapshotContents(("records-logs-000001", ".ds-logs-a-000001", *members), ("logs", "logs-a"))
    assert (*make_restore_plan("logs", contents=contents).indices,) == members


EVERYTHING = RestoreOptions(global_state=True, feature_states=("*",))
PLUGIN_INDICES = SnapshotContents(("books", ".kibana_1", ".opendistro_security", ".opendistro-ism-config", ".tasks"))


def test_all_feature_states_include_security_and_hidden_indices() -> None:
    contents = SnapshotContents(
        ("books", ".kibana_1", ".security-7", ".ml-anomalies-shared", ".ds-.fleet-results-000001"),
        (".fleet-results",),
        feature_states={
            "kibana": (".kibana_1",),
            "security": (".security-7",),
            "fleet": (".ds-.fleet-results-000001",),
        },
    )
    existing = {".security-7": NameKind.INDEX, ".security": NameKind.ALIAS}
    plan = plan_restore(contents, "", RenamePattern(), existing, RestoreContext(EVERYTHING, features_only=True))
    assert plan.feature_states == ("fleet", "kibana", "security")
    assert plan.names == ("books", ".ml-anomalies-shared")
    assert plan.aliases


def test_without_feature_states_the_security_index_is_replaced() -> None:
    existing = dict.fromkeys((".opendistro_security", ".tasks"), NameKind.INDEX)
    plan = plan_restore(PLUGIN_INDICES, "", RenamePattern(), existing, RestoreContext(EVERYTHING))
    assert plan.names == ("books", ".kibana_1", ".opendistro_security")
    assert plan.replaced == (".opendistro_security",)
    assert not plan.replaces_user_data
    assert plan.aliases
    assert plan.left_out == (".opendistro-ism-config", ".tasks")


def test_global_state_alone_leaves_the_security_index() -> None:
    plan = plan_restore(PLUGIN_INDICES, "", RenamePattern(), {}, RestoreContext(RestoreOptions(global_state=True)))
    assert plan.names == ("books",)


def test_undo_command_may_name_the_security_index() -> None:
    context = RestoreContext(RestoreOptions(replace=True, feature_states=("security",)))
    existing = {".opendistro_security": NameKind.INDEX}
    plan = plan_restore(PLUGIN_INDICES, ".opendistro_security", RenamePattern(), existing, context)
    assert plan.names == plan.replaced == (".opendistro_security",)


def test_system_indices_of_all_features_are_not_renamed() -> None:
    with pytest.raises(UsageError, match="own name"):
        plan_restore(PLUGIN_INDICES, "", RenamePattern.from_template("old-*"), {}, RestoreContext(EVERYTHING))
