"""Tests that a list of ISM or SM policies is incomplete if OpenSearch filters it by the account's backend roles."""

from collections.abc import Callable
from typing import Any

import pytest

from shardlift.engine.backend_roles import ISM_FILTER, SM_FILTER, may_hide_policies
from shardlift.engine.calls import Call
from shardlift.engine.cluster_objects import RestObjects
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import HIDDEN_ISM_OBJECTS, SM_OBJECTS

NO_POLICIES = {"policies": [], "total_policies": 0}


class Plugins:
    """The responses of a cluster whose policies, if it has any, all belong to other backend roles."""

    def __init__(self, settings: object, roles: tuple[str, ...] = ("shardlift",), *, is_admin: bool = False) -> None:
        self._responses = {
            "/_cluster/settings": settings,
            "/_cluster/state/metadata": {},
            "/_alias": {},
            "/_plugins/_ism/explain": {"total_managed_indices": 0},
            "/_plugins/_ism/policies": NO_POLICIES,
            "/_plugins/_sm/policies": NO_POLICIES,
            "/_plugins/_security/authinfo": {"roles": list(roles)},
            "/_plugins/_security/whoami": {"is_admin": is_admin},
        }

    async def __call__[T](self, call: Call, read: Callable[[Any], T], /) -> T:
        return read(self._responses[call.path])


async def supports_closed_indices() -> bool:
    return True


@pytest.mark.parametrize(
    ("settings", "unreadable"),
    [
        ({"defaults": {ISM_FILTER: "false", SM_FILTER: "false"}}, ()),
        ({"defaults": {ISM_FILTER: "true", SM_FILTER: "false"}}, (HIDDEN_ISM_OBJECTS,)),
        ({"defaults": {ISM_FILTER: "false"}, "persistent": {SM_FILTER: "true"}}, (SM_OBJECTS,)),
        ({"persistent": {ISM_FILTER: "true"}, "transient": {ISM_FILTER: "false"}}, ()),
    ],
)
async def test_filtered_list_is_reported(settings: object, unreadable: tuple[str, ...]) -> None:
    objects = await RestObjects(Plugins(settings), supports_closed_indices).read(EngineKind.OPENSEARCH)
    assert objects.unreadable == unreadable


async def test_role_all_access_sees_all_policies() -> None:
    assert not await may_hide_policies(Plugins({"persistent": {ISM_FILTER: "true"}}, ("all_access",)), ISM_FILTER)


async def test_admin_certificate_sees_all_policies() -> None:
    assert not await may_hide_policies(Plugins({"persistent": {ISM_FILTER: "true"}}, is_admin=True), ISM_FILTER)
