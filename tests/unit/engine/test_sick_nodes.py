"""Conclusions from the recorded responses of paused, masterless and locked-out nodes."""

import pytest

from shardlift.engine.logins import LoginThrottle, LoginThrottles, act_as_operator
from shardlift.engine.rest import RestEngine
from shardlift.errors import EngineError, UnresponsiveMemberError
from tests.support.answers.sick_nodes import RELEASES, SickNodesTransport
from tests.support.clusters.observations import CLUSTER

each_release = pytest.mark.parametrize("release", RELEASES)


async def fetch_problem(transport):
    try:
        await RestEngine(transport).fetch_health()
    except EngineError as error:
        return error.connection_problem
    return None


@each_release
async def test_paused_node_is_still_member(release):
    engine = RestEngine(SickNodesTransport(release, "other_node_paused"))
    members = await engine.fetch_members()
    (paused,) = members.unresponsive_names
    assert (len(members), paused in members, paused in members.details) == (2, True, False)
    with pytest.raises(UnresponsiveMemberError):
        await engine.fetch_node(paused)


@each_release
@pytest.mark.parametrize(
    ("states", "problem"),
    [
        (["started_without_master", "healthy"], None),
        (["lost_master", "healthy"], None),
        (["lost_master", "lost_master"], "no_master"),
        (["started_without_master", "lost_master"], "no_master"),
        (["no_privileges"], "privileges"),
        (["deleted_account"], "credentials"),
        (["deleted_account"] * 3, "credentials"),
    ],
)
async def test_each_failure_has_its_own_kind(release, states, problem):
    assert await fetch_problem(SickNodesTransport(release, *states)) == problem


@each_release
async def test_rejected_credentials_are_sent_to_two_nodes_every_five_minutes(release):
    now_s = [0]
    transport = SickNodesTransport(release, *["deleted_account"] * 5, logins=LoginThrottle(lambda: now_s[0]))
    for now_s[0] in range(0, 900, 10):
        assert await fetch_problem(transport) == "credentials"
        assert await RestEngine(transport).is_reachable("n4")
        assert len(transport.statuses) == 2 * (now_s[0] // 300 + 1)


async def test_starting_nodes_are_retried_within_seconds():
    now_s = [0]
    logins = LoginThrottle(lambda: now_s[0])
    logins.set_starting_nodes(["n0", "n1"])
    assert (
        await fetch_problem(SickNodesTransport(RELEASES[0], *["started_without_master"] * 2, logins=logins))
        == "no_master"
    )
    now_s[0] = 2
    assert await fetch_problem(SickNodesTransport(RELEASES[0], "healthy", "healthy", logins=logins)) is None


def test_operator_request_allows_one_more_attempt():
    throttles = LoginThrottles()
    throttles.get(CLUSTER).record_refusal("n0")
    assert throttles.get(CLUSTER).select_endpoints(["n0"]) == []
    with act_as_operator():
        assert throttles.get(CLUSTER).select_endpoints(["n0"]) == ["n0"]
        throttles.get(CLUSTER).record_refusal("n0")
        assert throttles.get(CLUSTER).select_endpoints(["n0"]) == []
