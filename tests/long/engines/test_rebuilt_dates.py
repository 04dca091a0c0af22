"""Tests that old indices keep their dates when a later version rebuilds them."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import Image
from shardlift.model.access import Access
from shardlift.model.requests import UpgradeRequest
from shardlift.operations import Operation
from shardlift.service.clusters.url_check import check_cluster_by_url
from tests.support.engine.cluster import LocalEngineCluster, clone_images_dir, log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster
from tests.support.engine.modules import install_reindex_module
from tests.support.planning.joda_formats import EXACT
from tests.support.remedies.remedy_parser import parse_remedy_options

pytestmark = pytest.mark.timeout(1200)

ES_6 = "elasticsearch:6.8.23"
PATTERN, MOMENT, MOMENT_MS = "YYYY-MM-dd HH:mm:ss", "2020-06-15 10:11:12", 1_592_215_872_000
DATE = {"type": "date", "format": PATTERN}
KEYWORD = {"type": "keyword"}
ANALYSIS = {"analyzer": {"default": {"tokenizer": "standard", "filter": ["standard", "lowercase"]}}}
ORDERS = {
    "_all": {"enabled": False},
    "dynamic_date_formats": ["dd.MM.YYYY"],
    "dynamic_templates": [{"moments": {"match": "*_at", "mapping": DATE}}],
    "properties": {
        "at": DATE,
        "text": {"type": "text", "fields": {"date": DATE}},
        "valid": {"type": "date_range", "format": PATTERN},
        "items": {"type": "nested", "properties": {"at": DATE}},
        "note": KEYWORD,
        "place": {"type": "geo_point"},
        "client": {"type": "ip"},
        "price": {"type": "half_float"},
    },
}
ORDER = {
    "at": MOMENT,
    "text": MOMENT,
    "valid": {"gte": MOMENT, "lte": MOMENT},
    "items": [{"at": MOMENT}],
    "note": "a long note",
    "place": "52.52,13.41",
    "client": "::1",
    "price": 0.1,
    "paid": True,
}


@pytest.mark.parametrize(
    ("middle", "target"),
    [("elasticsearch:7.17.28", "elasticsearch:8.19.21"), ("opensearch:1.3.20", "opensearch:2.19.4")],
)
async def test_dates_from_6_survive_rebuild_or_printed_remedy(middle: str, target: str) -> None:
    def prepare_images(home: Path) -> Path:
        images = clone_images_dir(home, ES_6, middle)
        install_reindex_module(ImageStore(images).get_engine_path(ImageCatalog(images).find(middle).id), middle)
        return images

    async with run_real_cluster(ES_6, count=1, images_at=prepare_images) as real, manage_cluster(real) as cluster:
        catalog = ImageCatalog(real.images)
        await create_indices(cluster)
        assert await predict_refused_indices(cluster, middle, target) == ["short-years"]
        await switch_node(real, catalog.find(middle))
        await assert_sample_refuses_different_values(cluster, catalog.find(target))
        await assert_dates_are_kept(cluster)
        await follow_remedy(cluster, catalog.find(target))


async def test_sample_accepts_index_from_7_on_8() -> None:
    async with run_real_cluster("elasticsearch:7.17.28", count=1) as real, manage_cluster(real) as cluster:
        catalog = ImageCatalog(real.images)
        properties = json.loads(json.dumps(ORDERS["properties"]).replace("YYYY", "yyyy"))
        properties |= {"exact": {"type": "date_nanos"}, "bad": {"type": "date", "ignore_malformed": True}}
        definition = {"settings": {"number_of_replicas": 0}, "mappings": {"properties": properties}}
        await cluster.request_engine("PUT", "/orders", definition)
        order = ORDER | {"exact": "2020-06-15T10:11:12.123456789Z", "bad": "soon"}
        await cluster.request_engine("PUT", "/orders/_doc/1?routing=r", order)
        await switch_node(real, catalog.find("elasticsearch:8.19.21"))
        assert (await rebuild_indices(cluster, catalog.find("elasticsearch:9.2.4"))).error is None
        assert await list_indices(cluster) == {"rebuilt-8-orders"}
        assert await count_matches(cluster, "orders", "items.at", MOMENT_MS) == 1


async def create_index(cluster: ManagedCluster, name: str, mappings: object, *documents: object, **more: Any) -> None:
    settings = {"number_of_shards": 2, "number_of_replicas": 0, "analysis": ANALYSIS}
    await cluster.request_engine("PUT", f"/{name}", {"settings": settings, "mappings": {"doc": mappings}, **more})
    for number, document in enumerate(documents):
        await cluster.request_engine("PUT", f"/{name}/doc/{number}", document)
    await cluster.request_engine("POST", f"/{name}/_refresh")


async def create_indices(cluster: ManagedCluster) -> None:
    await create_index(cluster, "orders", ORDERS, ORDER)
    # After this change, a correct copy has more values than the original. One with fewer is refused (test_twins.py).
    note = KEYWORD | {"fields": {"whole": KEYWORD}}
    await cluster.request_engine("PUT", "/orders/_mapping/doc", {"properties": {"note": note}})
    fields = {f"date-{number}": {"type": "date", "format": row[0]} for number, row in enumerate(EXACT)}
    await create_index(
        cluster, "patterns", {"properties": fields}, dict(zip(fields, [row[2] for row in EXACT], strict=True))
    )
    short = {"properties": {"day": {"type": "date", "format": "yy-MM-dd"}, "at": DATE}}
    await create_index(cluster, "short-years", short, {"day": "20-06-15", "at": MOMENT}, aliases={"years": {}})
    lenient = {"properties": {"day": {"type": "date", "format": "yyyy-MM-dd", "ignore_malformed": True}}}
    await create_index(cluster, "sloppy", lenient, {"day": "2020-1-5"}, {"day": "2020-01-06"})
    period = {"properties": {"valid": {"type": "date_range"}, "code": KEYWORD}}
    await create_index(cluster, "templated", period, {"valid": {"gte": "2020", "lte": "2020"}, "code": "Ab"})


async def predict_refused_indices(cluster: ManagedCluster, middle: str, target: str) -> list[str]:
    """Check the path while the node still runs 6.8."""
    service = cluster.service
    request = UpgradeRequest("", target, via=(middle,))
    report = await check_cluster_by_url(
        service.backend, service.settings, Access((cluster.real.nodes[0].url,)), request
    )
    assert report.path is not None
    return [finding.subject for hop in report.path.hops for finding in hop.check.findings if "Joda" in finding.reason]


async def switch_node(real: LocalEngineCluster, image: Image) -> None:
    (node,) = real.nodes
    await real.driver.prepare_image(image)
    await real.driver.back_up_config(node, task_id="hop")
    await real.stop_node(node)
    await real.driver.switch_image(node, image, task_id="hop", fresh_data=False)
    await real.driver.restore_config(node, image, task_id="hop")
    real.image, real.nodes = image, (replace(node, image_id=image.id),)
    await real.bootstrap_nodes(*real.nodes)


async def rebuild_indices(cluster: ManagedCluster, image: Image) -> Operation:
    service = cluster.service
    operation = await service.reindexing.start(await service.load_cluster(cluster.cluster_id), image)
    await service.create_runner().finish_pending_work()
    return await service.operations.show(operation.id)


async def list_indices(cluster: ManagedCluster) -> set[str]:
    return {*await cluster.request_engine("GET", "/_all")} - {".tasks"}


async def assert_sample_refuses_different_values(cluster: ManagedCluster, image: Image) -> None:
    """No table knows that a document has a date that only Joda reads. A template must not change the copy's fields."""
    fields = {"valid": {"type": "date_range", "format": "epoch_millis"}, "code": KEYWORD | {"normalizer": "lowercase"}}
    template = {"index_patterns": ["rebuilt-*-templated"], "mappings": {"properties": fields}}
    await cluster.request_engine("PUT", "/_template/meddling", template)
    error = str((await rebuild_indices(cluster, image)).error)
    log_progress(error)
    prefix = f"rebuilt-{cluster.real.image.version.major}-"
    rebuilt = {prefix + name for name in ("orders", "patterns", "templated")}
    assert await list_indices(cluster) == {*rebuilt, "short-years", "sloppy"}
    assert "has indexed different values" in error
    assert await count_matches(cluster, "templated", "valid", 1_577_836_800_000) == 1
    await cluster.request_engine("PUT", "/sloppy/doc/writable", {})

    await cluster.request_engine("PUT", "/sloppy/doc/0?refresh=true", {"day": "2020-01-05"})
    await cluster.request_engine("DELETE", "/_template/meddling")
    assert (await rebuild_indices(cluster, image)).error is None
    assert {name for name in await list_indices(cluster) if not name.startswith(prefix)} == {"short-years"}


async def count_matches(cluster: ManagedCluster, index: str, field: str, epoch_ms: int) -> int:
    query: dict[str, object] = {"range": {field: {"gte": epoch_ms, "lte": epoch_ms, "format": "epoch_millis"}}}
    if field.startswith("items."):
        query = {"nested": {"path": "items", "query": query}}
    return (await cluster.request_engine("POST", f"/{index}/_count", {"query": query}))["count"]


async def assert_dates_are_kept(cluster: ManagedCluster) -> None:
    """Check the copied dates, and those of a new document, which also adds fields."""
    await cluster.request_engine(
        "PUT", "/orders/_doc/new?refresh=true", ORDER | {"sent_at": MOMENT, "due": "15.06.2020"}
    )
    for field in ("at", "text.date", "valid", "items.at"):
        assert await count_matches(cluster, "orders", field, MOMENT_MS) == 2, field
    assert await count_matches(cluster, "orders", "sent_at", MOMENT_MS) == 1
    assert await count_matches(cluster, "orders", "due", MOMENT_MS - MOMENT_MS % 86_400_000) == 1
    (patterns,) = (await cluster.request_engine("GET", "/patterns/_mapping")).values()
    assert {field["format"] for field in patterns["mappings"]["properties"].values()} == {row[1] for row in EXACT}


async def follow_remedy(cluster: ManagedCluster, image: Image) -> None:
    service = cluster.service
    record = await service.load_cluster(cluster.cluster_id)
    (finding,) = (await service.reindexing.plan(record, image)).findings
    log_progress(str(finding))
    (option,) = parse_remedy_options(finding.remedy)
    *preparation, swap = option.requests
    responses = [await cluster.request_engine(*request) for request in preparation]
    original, copy = ({**bucket, "key": None} for bucket in responses[-1]["aggregations"]["indices"]["buckets"])
    assert (original, original["field-1"]["min_as_string"]) == (copy, "2020-06-15T00:00:00.000Z")
    await cluster.request_engine(*swap)
    await cluster.request_engine("PUT", "/short-years/_doc/new?refresh=true", {"day": "20-06-15", "at": MOMENT})
    assert await count_matches(cluster, "years", "at", MOMENT_MS) == 2
    plan = await service.reindexing.plan(record, image)
    assert (plan.findings, [rebuild for rebuild in plan.rebuilds if rebuild.new]) == ((), [])
