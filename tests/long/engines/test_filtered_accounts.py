"""Tests for detecting an account's document and field filters. On Elasticsearch, these need a trial license."""

import base64
import shutil
from pathlib import Path
from typing import Any

from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model.read_filters import FilterKind, ReadFilter, ReadFilters
from shardlift.reindex.copy_checks import check_document_visibility
from tests.support.engine import full_distribution
from tests.support.engine.cluster import LocalEngineCluster, clone_images_dir, run_real_cluster
from tests.support.engine.secured import SecuredCluster, SecuredNode, run_secured_cluster, unpack_engine
from tests.support.fake_hosts.certificates import make_client_ssl_context

ACCOUNT = ("operator", "Filtered-horse-3")


def enable_trial_license(node: SecuredNode) -> None:
    settings = node.home / "config" / "elasticsearch.yml"
    settings.write_text(f"{settings.read_text()}xpack.license.self_generated.type: trial\nxpack.ml.enabled: false\n")


async def detect_filters(cluster: SecuredCluster, restriction: dict[str, Any]) -> tuple[ReadFilters, bool]:
    """Apply a role restriction, and return the detected filters and whether the index is reported as unreadable."""
    role = {"cluster": ["all"], "indices": [{"names": ["boo*"], "privileges": ["all"], **restriction}]}
    cluster.request("PUT", "/_security/role/operator", role).raise_for_status()
    transport = Transport(
        {node.name: node.url for node in cluster.nodes},
        request_timeout_s=60,
        authorization=f"Basic {base64.b64encode(':'.join(ACCOUNT).encode()).decode()}",
        tls=make_client_ssl_context(cluster.ca.file),
    )
    async with RestEngine(transport) as engine:
        body = await engine.indices.fetch_index("books")
        assert body is not None
        assert await engine.indices.count_stored_documents("books", body.primaries) == 3
        return await engine.indices.fetch_read_filters(), await check_document_visibility(
            engine.indices, body
        ) is not None


async def test_document_and_field_filters_are_detected() -> None:
    reference = full_distribution.ELASTICSEARCH_6
    with run_secured_cluster(
        reference, count=1, before_start=enable_trial_license, unpack=full_distribution.copy_full_distribution
    ) as cluster:
        user = {"password": ACCOUNT[1], "roles": ["operator"]}
        cluster.request("PUT", f"/_security/user/{ACCOUNT[0]}", user).raise_for_status()
        for number in range(3):
            book = {"shelf": number, "author": "someone"}
            cluster.request("PUT", f"/books/_doc/{number}?refresh=true", book).raise_for_status()
        documents, fields = (
            ReadFilters((ReadFilter(kind, ("boo*",)),)) for kind in (FilterKind.DOCUMENTS, FilterKind.FIELDS)
        )

        assert await detect_filters(cluster, {}) == (ReadFilters(), False)
        assert await detect_filters(cluster, {"field_security": {"grant": ["*"]}}) == (ReadFilters(), False)
        assert await detect_filters(cluster, {"query": {"term": {"shelf": 0}}}) == (documents, False)
        assert await detect_filters(cluster, {"field_security": {"grant": ["shelf"]}}) == (fields, False)
        assert await detect_filters(cluster, {"field_security": {"grant": ["*"], "except": ["author"]}}) == (
            fields,
            False,
        )
        # The engine does not report a filter that hides every field.
        assert await detect_filters(cluster, {"field_security": {"grant": []}}) == (ReadFilters(), True)


async def test_no_filters_are_detected_when_security_plugin_is_disabled(tmp_path: Path) -> None:
    reference = "opensearch:2.19.4"

    def add_plugin(home: Path) -> Path:
        images = clone_images_dir(home, reference)
        engine = ImageStore(images).get_engine_path(ImageCatalog(images).find(reference).id)
        shutil.copytree(unpack_engine(reference, tmp_path) / "plugins", engine / "plugins", dirs_exist_ok=True)
        return images

    async def boot(cluster: LocalEngineCluster) -> None:
        await cluster.create_nodes()
        settings = cluster.get_config_path(cluster.nodes[0])
        settings.write_text(f"{settings.read_text()}plugins.security.disabled: true\n")
        await cluster.bootstrap_nodes(*cluster.nodes)

    async with run_real_cluster(reference, count=1, images_at=add_plugin, boot=boot) as cluster:
        assert "opensearch-security" in str((await cluster.engine.fetch_nodes())[0].plugins)
        assert await cluster.engine.indices.fetch_read_filters() == ReadFilters()
        assert (await cluster.engine.indices.fetch_roles()).read_error == ""
