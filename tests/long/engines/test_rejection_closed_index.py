"""Test of a canary rejection with a closed index.

Elasticsearch 6.8 omits closed indices from the routing table, so an evacuated canary still stores their shards.
"""

import asyncio

import pytest

from shardlift.errors import RefusedError
from shardlift.model import Policy, Strategy, TaskStatus
from shardlift.model.requests import UpgradeRequest
from tests.support.engine.cluster import run_real_cluster
from tests.support.engine.managed_cluster import extract_remedy_request, manage_cluster

_DOCUMENTS, _REPLICAS = 60, 1


async def test_canary_rejection_preserves_shards_of_closed_index(wording) -> None:
    async with run_real_cluster("elasticsearch:6.8.23") as real, manage_cluster(real) as managed:
        service = managed.service
        await managed.request_engine(
            "PUT", "/shut", {"settings": {"number_of_shards": 3, "number_of_replicas": _REPLICAS}}
        )
        for number in range(_DOCUMENTS):
            await managed.request_engine("PUT", f"/shut/_doc/{number}", {"number": number})
        await managed.wait_until_green()
        await managed.request_engine("POST", "/shut/_close")
        task = await service.upgrade(
            UpgradeRequest(managed.cluster_id, "elasticsearch:7.10.2", Strategy.IN_PLACE, policy=Policy(canary=True))
        )
        driving = asyncio.create_task(managed.run_tasks())
        async with asyncio.timeout(900):
            while "approval" not in ((await service.load_task(task.id)).blocked_by or ""):
                assert not driving.done(), (await service.load_task(task.id)).fail_message
                await asyncio.sleep(1)

        with pytest.raises(RefusedError) as refused:
            await service.reject(task.id)
        assert refused.value.message.replace(task.total[0], "CANARY") == wording  # it depends on the election
        await managed.request_engine(*extract_remedy_request(refused.value.remedy))
        await managed.wait_until_green()
        await service.reject(task.id)
        await driving

        assert (await service.load_task(task.rejection_id)).status is TaskStatus.SUCCESS
        await managed.request_engine("POST", "/shut/_refresh")
        assert (await managed.request_engine("GET", "/shut/_count"))["count"] == _DOCUMENTS
