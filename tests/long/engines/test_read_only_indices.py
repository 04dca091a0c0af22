"""Tests that the printed request turns a closed index, which would become read-only, into one that is rebuilt."""

import httpx

from shardlift.images.catalog import ImageCatalog
from shardlift.planning.reindex.plan import list_incompatible_indices
from shardlift.planning.rules.read_only_indices import warn_about_read_only_indices
from tests.support.clusters.observations import make_rule_input
from tests.support.engine.cluster import run_real_cluster
from tests.support.remedies.remedy_parser import parse_remedy_options


async def test_printed_request_opens_closed_index_for_its_rebuild() -> None:
    async with (
        run_real_cluster("elasticsearch:7.10.2", count=1) as cluster,
        httpx.AsyncClient(base_url=cluster.nodes[0].url, timeout=60) as client,
    ):
        target = ImageCatalog(cluster.images).find("elasticsearch:9.5.3")
        (await client.put("archive")).raise_for_status()
        (await client.post("archive/_close")).raise_for_status()
        observation = await cluster.engine.observe()
        (finding,) = warn_about_read_only_indices(make_rule_input(observation=observation, image=target))
        assert finding.details == ("archive",)
        for method, path, body in parse_remedy_options(finding.remedy)[0].requests:
            (await client.request(method, path, json=body)).raise_for_status()
        old = list_incompatible_indices(await cluster.engine.observe(), target)
        assert [index.name for index in old] == ["archive"]
