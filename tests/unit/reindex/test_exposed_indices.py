"""Tests that a rebuild checks the roles before the copy and after it, because its plan can be hours old."""

from dataclasses import dataclass

import pytest

from shardlift.errors import RefusedError
from shardlift.model import EngineKind
from shardlift.model.index_roles import IndexGrant, IndexRoles
from shardlift.simulator.indices import SimIndices
from tests.support.clusters.rebuilds import NEW, REBUILD, assert_unchanged, create_rebuilder
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

EXPOSING = IndexRoles((IndexGrant("reports", "re*", frozenset({"read"})),), engine=EngineKind.OPENSEARCH)


@dataclass
class IndicesWithRoles:
    """The simulated index API, with roles that can change once the copy exists."""

    real: SimIndices
    before: IndexRoles
    during: IndexRoles

    def __getattr__(self, name: str) -> object:
        return getattr(self.real, name)

    async def fetch_roles(self) -> IndexRoles:
        return self.before if await self.real.fetch_index(NEW) is None else self.during


async def assert_refused(lab: SimulationLab, before: IndexRoles, during: IndexRoles) -> list[str]:
    """Return the changes that the rebuild has sent."""
    calls: list[str] = []
    lab.fault = lambda _when, call, _where: calls.append(call)
    engine = lab.service.backend.open_engine(lab.cluster)
    engine.indices = IndicesWithRoles(engine.indices, before, during)
    with pytest.raises(RefusedError, match="gain access"):
        await create_rebuilder(lab, engine).rebuild_index(REBUILD)
    assert_unchanged(lab)
    return calls


@pytest.mark.parametrize("roles", [EXPOSING, IndexRoles(read_error="denied")], ids=["exposing", "unreadable"])
async def test_no_copy_is_created(lab: SimulationLab, roles: IndexRoles) -> None:
    assert "create_index" not in await assert_refused(lab, roles, roles)


async def test_copy_is_deleted_if_a_role_has_changed_meanwhile(lab: SimulationLab) -> None:
    assert "create_index" in await assert_refused(lab, IndexRoles(), EXPOSING)
