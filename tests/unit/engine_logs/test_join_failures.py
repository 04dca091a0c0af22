"""Tests for the cause in the log of a node that runs, but does not join."""

from pathlib import Path

import pytest

from shardlift.engine_logs.join_failures import find_join_problem, is_without_master

_LOGS = Path(__file__).parents[2] / "data/join_logs"
# OpenSearch 2.19.4 with a certificate that `nodes_dn` does not list, without its stack frames.
UNLISTED = (_LOGS / "unlisted-certificate.txt").read_text().splitlines()
FAILED_JOIN, _, _, _, JOINED, *_ = (_LOGS / "opensearch-2.19.4.txt").read_text().splitlines()
NO_MASTER = next(line for line in UNLISTED if "ClusterFormationFailureHelper" in line)
# OpenSearch 2.19 logs lines that start like these whenever a node has joined: on that node, and on the master.
ACCEPTED = "[2027-01-09T16:38:59,973][INFO ][o.o.d.PeerFinder         ] [h1] setting findPeersInterval to [1s]"
ADMITTED = (
    "[2027-01-09T16:38:59,829][INFO ][o.o.c.s.MasterService    ] [h1] "
    "Tasks batched with key: org.opensearch.cluster.coordination.JoinHelper, count:3"
)


def warn(message):
    return f"[2027-01-08T22:05:14,874][WARN ][o.o.t.TcpTransport] [h3] {message}"


def test_repeated_exception_is_the_cause():
    assert "present in the nodes_dn list" in find_join_problem([*UNLISTED, *[NO_MASTER] * 5])


def test_error_that_has_not_repeated_is_no_cause():
    assert find_join_problem(UNLISTED[:7]) == ""


def test_errors_before_the_last_join_are_ignored():
    assert find_join_problem([*UNLISTED, JOINED]) == ""


def test_unknown_warning_is_the_cause_although_its_details_vary():
    log = [*(warn(f"peer [10.0.0.{last}] closed channel {last}") for last in range(3)), *[NO_MASTER] * 3]
    assert "closed channel 2" in find_join_problem(log)


def test_search_for_a_master_is_quoted_if_nothing_else_repeats():
    assert "not discovered or elected yet" in find_join_problem([NO_MASTER] * 3)


def test_symptoms_of_a_slow_start_are_no_cause():
    assert find_join_problem([warn("ClusterBlockException: state not recovered / initialized")] * 5) == ""


@pytest.mark.parametrize(
    ("log", "expected"), [(UNLISTED, True), ([*UNLISTED, JOINED], False), ([warn("the disk is slow")] * 5, False)]
)
def test_only_a_node_that_still_searches_is_without_master(log, expected):
    assert is_without_master(log) is expected


@pytest.mark.parametrize("line", [ACCEPTED, ADMITTED], ids=["joining node", "master"])
def test_successful_joins_are_no_search_for_a_master(line):
    assert not is_without_master([line] * 3)


def test_late_failures_of_earlier_attempts_do_not_undo_a_join():
    assert not is_without_master([JOINED, *[FAILED_JOIN] * 3])


def test_node_that_has_lost_its_master_searches_again():
    assert is_without_master([JOINED, NO_MASTER, *[FAILED_JOIN] * 2])
