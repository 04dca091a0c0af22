"""Test of a canary rejection with a closed index.

Elasticsearch 6.8 omits closed indices from the routing table, so an evacuated canary still stores their shards.
"""

from __future__ import annotations

import asyncio

import pytest

from shardlift.errors import RefusedError
from shardlift.model import Policy, Strategy, TaskStatus
from shardlift.model.requests import UpgradeRequest
from tests.support.engine.cluster import real_cluster
from tests.support.engine.managed_cluster import managed_cluster, request_in

_DOCUMENTS, _REPLICAS = 60, 1


async def test_a_rejection_deletes_no_copy_of_a_closed_index() -> None:
    async with real_cluster("elasticsearch:6.8.23") as real, managed_cluster(real) as managed:
        service = managed.service
        await managed.rest("PUT", "/shut", {"settings": {"number_of_shards": 3, "number_of_replicas": _REPLICAS}})
        for number in range(_DOCUMENTS):
            await managed.rest("PUT", f"/shut/_doc/{number}", {"number": number})
        await managed.green()
        await managed.rest("POST", "/shut/_close")
        task = await service.upgrade(
            UpgradeRequest(managed.cluster_id, "elasticsearch:7.10.2", Strategy.IN_PLACE, policy=Policy(canary=True))
        )
        driving = asyncio.create_task(managed.drive())
        async with asyncio.timeout(900):
            while "approval" not in ((await service.task(task.id)).blocked_by or ""):
                assert not driving.done(), (await service.task(task.id)).fail_message
                await asyncio.sleep(1)

        with pytest.raises(RefusedError, match="closed index shut") as refused:
            await service.reject(task.id)
        await managed.rest(*request_in(refused.value.remedy))
        await managed.green()
        await service.reject(task.id)
        await driving

        assert (await service.task(task.rejection_id)).status is TaskStatus.SUCCESS
        await managed.rest("POST", "/shut/_refresh")
        assert (await managed.rest("GET", "/shut/_count"))["count"] == _DOCUMENTS
