"""Tests on real nodes of Elasticsearch 9.5, which answers `_cluster/state` without asking the master."""

import asyncio

import pytest

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.engine.state_recovery import GATEWAY_REMEDY
from shardlift.errors import ConnectionProblem, EngineError
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster

pytestmark = pytest.mark.timeout(900)

_RELEASE = "elasticsearch:9.5.3"
_TIMEOUT_S = 240


async def wait_for_refused_node_list(real: LocalEngineCluster, *, until_recovery: bool = False) -> EngineError:
    async with asyncio.timeout(_TIMEOUT_S):
        while True:
            try:
                await real.engine.fetch_members()
            except EngineError as error:
                if error.remedy == GATEWAY_REMEDY or not until_recovery:
                    return error
            await asyncio.sleep(1)


async def test_nodes_are_not_listed_without_master_or_before_state_recovery() -> None:
    async with run_real_cluster(_RELEASE) as real:
        first, second, third = real.nodes
        await real.stop_node(second)
        await real.stop_node(third)
        assert (await wait_for_refused_node_list(real)).connection_problem is ConnectionProblem.NO_MASTER

        await real.stop_node(first)
        for node in (first, second):
            with real.get_config_path(node).open("a") as yml:
                yml.write("\ngateway.recover_after_data_nodes: 3\n")
            await real.driver.start(node)
        assert (await wait_for_refused_node_list(real, until_recovery=True)).status == 503


async def test_voting_exclusion_that_times_out_is_not_called_refused() -> None:
    """The only master-eligible node cannot leave the voting configuration, so the request times out."""
    async with run_real_cluster(_RELEASE, count=1) as real:
        name = real.nodes[0].name
        with pytest.raises(UnknownOutcomeError):
            await real.engine.exclude_from_voting(name)
        assert (await real.engine.fetch_voting_config()).excluded_names == {name}
