"""Tests that the summary lists the untested authentication methods before each irreversible decision."""

import pytest

from shardlift.model import Readiness
from shardlift.model.authentication import AuthenticationMethod
from shardlift.summary.data import Summary
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from tests.support.clusters.readiness import patch_readiness
from tests.support.clusters.worlds import SimulationLab
from tests.support.tasks.canaries import start_canary_upgrade
from tests.support.tasks.full_restarts import submit_full_restart_upgrade

VIRTUAL_TIME = True

LDAP = Readiness(authentication=(AuthenticationMethod("office", "ldap"),))


async def summarize(lab: SimulationLab) -> Summary:
    state = await load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    return await summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)


async def test_waiting_canary_lists_untested_logins(lab: SimulationLab, monkeypatch: pytest.MonkeyPatch) -> None:
    patch_readiness(lab, monkeypatch, LDAP)
    await start_canary_upgrade(lab)
    assert "office (ldap)" in (await summarize(lab)).detail


@pytest.mark.lab(nodes=1, replicas=0)
async def test_offer_to_finalize_lists_untested_logins(lab: SimulationLab, monkeypatch: pytest.MonkeyPatch) -> None:
    patch_readiness(lab, monkeypatch, LDAP)
    await lab.finish_upgrade(await submit_full_restart_upgrade(lab))
    assert "office (ldap)" in str((await summarize(lab)).way_back)
