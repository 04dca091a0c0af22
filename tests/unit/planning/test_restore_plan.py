"""Tests for restore planning: index selection, renaming and rejected requests."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import product

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import EngineKind, NodeSeen, SnapshotSeen, SnapshotState, Version
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.restore import Contents, NameKind, RestoreOptions
from shardlift.model.values import WrongValueError
from shardlift.model.values.renaming import Renaming
from shardlift.planning.restore import RestoreContext, RestorePlan, plan_restore, require_readable

LOGS = (".ds-logs-2026.01.05-000001", ".rebuilt-8-ds-logs-2026.01.06-000002")
INDICES = ("books", "films", ".security-7", ".kibana_1", ".ds-logs-7-000001", ".ds-ilm-history-5-000001", *LOGS)
ALL = Contents(INDICES, ("ilm-history-5", "logs", "logs-7"), sizes=dict.fromkeys(INDICES, 10))


def planned(wanted: str = "", rename: str = "", contents: Contents = ALL, **taken: NameKind) -> RestorePlan:
    return plan_restore(contents, wanted, Renaming.of_template(rename), taken)


def test_all_means_all_but_system_indices_and_a_data_stream_brings_its_own() -> None:
    plan = planned()
    assert plan.names == ("books", "films", *LOGS, ".ds-logs-7-000001", "logs", "logs-7")
    assert (plan.aliases, plan.bytes) == (True, 50)
    assert plan.left_out == (".kibana_1", ".security-7", "ilm-history-5")
    assert [*planned("logs").indices] == [*LOGS]
    assert planned("*s,-f*,-logs").names == ("books",)
    assert planned("logs-7", "old-*").indices == {".ds-logs-7-000001": ".ds-old-logs-7-000001"}


@pytest.mark.parametrize("kind", NameKind)
@pytest.mark.parametrize("name", ["books", "logs"])
def test_no_name_is_taken_from_anything(kind: NameKind, name: str) -> None:
    with pytest.raises(RefusedError, match=f"{name} is {kind}, and a restore overwrites nothing"):
        planned(**{name: kind})
    with pytest.raises(RefusedError, match=f"{name}_2 is {kind}"):
        planned(name, "*_2", **{f"{name}_2": kind})
    assert planned(name, "*_2", **{name: kind}).names[-1] == name


def test_a_data_stream_meets_no_closed_index_whatever_its_indices_are_called() -> None:
    odd = replace(ALL, indices=(*INDICES, ".added-by-hand"))
    with pytest.raises(RefusedError, match="added-by-hand is a closed index"):
        plan_restore(odd, "logs", Renaming(), {".added-by-hand": NameKind.CLOSED})


def test_aliases_return_only_where_they_can_meet_no_others() -> None:
    assert not planned("books", "old-*").aliases
    assert not planned("books", shelf=NameKind.ALIAS).aliases
    assert plan_restore(ALL, "books", Renaming(), {".security": NameKind.ALIAS, "films": NameKind.INDEX}).aliases


def test_of_a_partial_snapshot_only_whole_indices_return() -> None:
    partial = replace(ALL, incomplete=frozenset({"films"}))
    with pytest.raises(RefusedError, match="is missing shards of films"):
        planned(contents=partial)
    assert "films" not in planned("*,-films", contents=partial).indices


@pytest.mark.parametrize(
    ("wanted", "rename", "said"),
    [
        ("boks", "", "no index or data stream boks"),
        ("x*", "", "matches nothing"),
        (".security-7", "", "only system indices"),
        ("books,films", "one", "2 indices would be renamed to one"),
        ("books", ".*", ".books is not a valid index name"),
        ("books", "_*", "_books is not a valid index name"),
        ("books", "*" * 60, "too long"),
    ],
)
def test_a_request_that_means_nothing_says_why(wanted: str, rename: str, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        planned(wanted, rename)


def test_new_names_are_those_that_the_pattern_for_the_engine_gives() -> None:
    names = ["".join(letters) for count in range(1, 6) for letters in product("ab.", repeat=count)]
    for start, before, group, after, end in product(
        ("", "^"), ("", "a", "a.", "aa"), ("", "(.+)", "(.*)"), ("", "a", "ab"), ("", "$")
    ):
        if before + group + after:
            renaming = Renaming.of_java(f"{start}{before}{group}{after}{end}", "x$1y" if group else "x")
            expected = [re.sub(renaming.pattern, renaming.replacement.replace("$1", r"\g<1>"), one) for one in names]
            assert [*map(renaming.apply, names)] == expected, renaming
            assert Renaming.of_java(renaming.pattern, renaming.replacement) == renaming
    assert Renaming.of_java("(.*)", "old-$1").pattern == "^(.*)"


@pytest.mark.parametrize(
    ("pattern", "replacement"),
    [("(.+)", ""), ("", "a"), ("(a|b)", "$1"), ("(.+)-(.+)", "$1"), ("a", "$1"), ("(.+)", "$2"), ("(.+)", "A$1"),
     ("a.+", "b"), ("a+", "b"), ("a.*", "b")],
)  # fmt: skip
def test_a_pattern_whose_names_nobody_can_foresee_is_refused(pattern: str, replacement: str) -> None:
    with pytest.raises(WrongValueError):
        Renaming.of_java(pattern, replacement)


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
def test_no_node_may_be_older_than_the_snapshot(taken_by: str, runs: str, readable: bool) -> None:
    snapshot = SnapshotSeen("one", SnapshotState.SUCCESS, (), None, None, 0, 0, taken_by)
    releases = (one.split(":") for one in runs.split())
    nodes = [
        NodeSeen("", "", "", "", EngineKind(kind), Version.parse(at), frozenset(), {}, ()) for kind, at in releases
    ]
    if readable:
        require_readable(snapshot, "books", nodes)
    else:
        with pytest.raises(RefusedError, match="cannot read it"):
            require_readable(snapshot, "books", nodes)


REPLACE = RestoreContext(RestoreOptions(replace=True))
FEATURES = replace(ALL, feature_states={"kibana": (".kibana_1",), "security": (".security-7",), "tasks": (".tasks",)})


def test_system_indices_return_when_they_are_named() -> None:
    assert planned(".kibana*").names == (".kibana_1",)
    assert planned(".kibana_1", "old*").indices == {".kibana_1": "old.kibana_1"}
    assert planned("books,.*").names == ("books",)
    live = plan_restore(ALL, "books,.kibana*", Renaming(), {".kibana_1": NameKind.INDEX})
    assert (live.names, live.left_out) == (("books",), (".kibana_1",))
    assert not plan_restore(ALL, ".kibana_1", Renaming(), {".kibana": NameKind.ALIAS}).aliases


def test_todays_audit_log_does_not_hold_up_a_restore() -> None:
    log = "security-auditlog-2026.01.05"
    contents = Contents(("books", log))
    assert plan_restore(contents, "", Renaming(), {log: NameKind.INDEX}).left_out == (log,)
    assert log in plan_restore(contents, "", Renaming(), {}).names
    with pytest.raises(RefusedError):
        plan_restore(contents, f"books,{log}", Renaming(), {log: NameKind.INDEX})


def test_elasticsearch_8_restores_kibana_as_a_feature_state() -> None:
    context, live = RestoreContext(features_only=True), {".kibana_8.19.0_001": NameKind.INDEX}
    plan = plan_restore(FEATURES, ".kibana*", Renaming(), {}, context)
    assert (plan.names, plan.feature_states, [*plan.indices], plan.overwrites) == ((), ("kibana",), [".kibana_1"], True)
    with pytest.raises(RefusedError, match="kibana_8"):
        plan_restore(FEATURES, ".kibana*", Renaming(), live, context)
    with pytest.raises(UsageError, match="cannot rename the system indices"):
        plan_restore(FEATURES, ".kibana*", Renaming.of_template("old*"), {}, context)


def test_the_security_feature_state_must_be_named() -> None:
    def features(**options: object) -> tuple[str, ...]:
        return plan_restore(FEATURES, "-*", Renaming(), {}, RestoreContext(RestoreOptions(**options))).feature_states

    assert features(global_state=True) == ("kibana", "tasks")
    assert features(global_state=True, feature_states=("security",)) == ("security",)
    with pytest.raises(UsageError, match="no feature state fleet"):
        features(feature_states=("fleet",))


def test_replace_overwrites_indices_but_no_alias() -> None:
    plan = plan_restore(ALL, "books,films", Renaming(), {"books": NameKind.CLOSED}, REPLACE)
    assert (plan.replaced, plan.aliases) == (("books",), False)
    with pytest.raises(RefusedError, match="books is an alias"):
        plan_restore(ALL, "books", Renaming(), {"books": NameKind.ALIAS}, REPLACE)


def test_an_existing_data_stream_gets_its_backing_indices_back() -> None:
    first, second, third = (f".ds-logs-00000{number}" for number in (1, 2, 3))
    contents = Contents((first, second), ("logs",))

    def restore(wanted: str, *members: str) -> RestorePlan:
        taken = {"logs": NameKind.DATA_STREAM} | dict.fromkeys(members, NameKind.INDEX)
        return plan_restore(contents, wanted, Renaming(), taken, replace(REPLACE, streams={"logs": members}))

    assert restore(first, first, second).names == (first,)
    plan = restore("logs", second, third)
    assert (plan.names, plan.replaced, plan.detached) == ((first, second), (second,), {first: "logs"})
    with pytest.raises(RefusedError, match="was recreated"):
        restore("logs", first)


def test_saved_aliases_decide_whether_the_engine_restores_them() -> None:
    context = RestoreContext(saved=ClusterObjects(aliases={"books": {"shelf": {}}}))
    assert plan_restore(ALL, "books", Renaming(), {"logs": NameKind.ALIAS}, context).aliases
    assert not plan_restore(ALL, "books", Renaming(), {"shelf": NameKind.ALIAS}, context).aliases


def test_an_index_that_only_resembles_a_backing_index_belongs_to_no_data_stream() -> None:
    members = (".ds-logs-000001", "partial-.ds-logs-2026.01.05-000002", ".fs-logs-2026.01.05-000003")
    contents = Contents(("records-logs-000001", ".ds-logs-a-000001", *members), ("logs", "logs-a"))
    assert (*planned("logs", contents=contents).indices,) == members
