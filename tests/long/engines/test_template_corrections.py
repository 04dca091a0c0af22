"""Tests that the check reports exactly the templates that the target rejects, and that its requests correct them."""

from dataclasses import replace
from typing import Any

import httpx
import pytest

from shardlift.images.catalog import ImageCatalog
from shardlift.model import Finding
from shardlift.model.cluster_objects import ObjectKind
from shardlift.planning.rules.removed_settings import no_removed_settings
from tests.support.clusters.observations import make_rule_input
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster
from tests.support.remedies.remedy_parser import parse_remedy_options
from tests.support.remedies.templates import CORRECTABLE, DOCUMENT, HARMLESS, KINDS, MANUAL, build_template_body

TARGET = "elasticsearch:8.19.21"


def build_templates(cases: dict[str, Any]) -> dict[str, Any]:
    """Return the body of each case as each kind of template, by path."""
    names = {(kind, case): f"{kind}.{case}.t" for kind in KINDS for case in cases}
    return {
        kind.path.format(name): build_template_body(kind, name, cases[case]) for (kind, case), name in names.items()
    }


async def fetch_findings(cluster: LocalEngineCluster, target: str = TARGET) -> list[Finding]:
    observation = await cluster.engine.observe(readiness=True)
    rule_input = replace(make_rule_input(), observation=observation, image=ImageCatalog(cluster.images).find(target))
    return [finding for finding in no_removed_settings(rule_input) if "template/" in finding.subject]


async def can_use_template(client: httpx.AsyncClient, path: str, body: Any) -> bool:
    """Return whether the node stores the template, and accepts a document through the alias of its next index."""
    name = path.partition("/")[2]
    responses = [await client.put(path, json=body)]
    if path.startswith("_component"):
        user = {"index_patterns": [f"{name}-*"], "composed_of": [name]}
        responses.append(await client.put(ObjectKind.INDEX_TEMPLATE.path.format(name), json=user))
    responses.append(await client.put(f"{name}-1"))
    responses.append(await client.post(f"all-{name}/_doc?require_alias=true", json=DOCUMENT))
    await client.delete(f"{name}-1")
    return all(response.is_success for response in responses)


@pytest.mark.parametrize("source", ["elasticsearch:7.10.2", "elasticsearch:7.17.29"])
async def test_printed_requests_correct_templates_for_target(source: str) -> None:
    correctable, manual, harmless = map(build_templates, (CORRECTABLE, MANUAL, HARMLESS))
    corrected = {}
    async with run_real_cluster(source, count=1) as old, httpx.AsyncClient(base_url=old.nodes[0].url) as client:
        client.timeout = httpx.Timeout(60)
        for path, body in (correctable | manual | harmless).items():
            (await client.put(path, json=body)).raise_for_status()
        findings = await fetch_findings(old)
        assert {finding.subject for finding in findings} == {*correctable, *manual}
        for finding in findings:
            for method, path, body in parse_remedy_options(finding.remedy)[0].requests:
                (await client.request(method, path, json=body)).raise_for_status()
                corrected |= {finding.subject: body} if method == "PUT" else {}
        assert {finding.subject for finding in await fetch_findings(old)} == {*manual}
    async with run_real_cluster(TARGET, count=1) as new, httpx.AsyncClient(base_url=new.nodes[0].url) as client:
        client.timeout = httpx.Timeout(60)
        assert [
            path for path, body in (correctable | manual).items() if await can_use_template(client, path, body)
        ] == []
        assert [
            path for path, body in (corrected | harmless).items() if not await can_use_template(client, path, body)
        ] == []


async def test_printed_request_changes_only_the_setting_of_a_data_stream_template() -> None:
    setting = {"index.store.hybrid.mmap.extensions": ["dvd"]}

    def build_body(settings: dict[str, Any]) -> dict[str, Any]:
        contents = {"settings": {"index.query.default_field": ["a", "b"], **settings}}
        return {"index_patterns": ["events-*"], "data_stream": {}, "_meta": {"team": "a"}, "template": contents}

    async with (
        run_real_cluster("opensearch:2.19.4", count=1) as cluster,
        httpx.AsyncClient(base_url=cluster.nodes[0].url, timeout=60) as client,
    ):
        (await client.put("_index_template/events", json=build_body({}))).raise_for_status()
        expected = (await client.get("_index_template/events")).json()
        (await client.put("_index_template/events", json=build_body(setting))).raise_for_status()
        (finding,) = await fetch_findings(cluster, "opensearch:3.4.0")
        for method, path, body in parse_remedy_options(finding.remedy)[0].requests:
            (await client.request(method, path, json=body)).raise_for_status()
        assert (await client.get("_index_template/events")).json() == expected
