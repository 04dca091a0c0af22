"""Test that `reindex` never deletes an index that its account cannot fully read, using the real security plugin."""

import asyncio
import json
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine.cluster import create_engine_state_dir, run_real_cluster
from tests.support.engine.modules import install_reindex_module
from tests.support.engine.secured import SecuredCluster, SecuredNode, run_secured_cluster
from tests.support.fake_hosts.certificates import make_client_ssl_context

CREATED_ON, RUNNING, TARGET = "opensearch:1.3.20", "opensearch:2.19.4", "opensearch:3.4.0"
PROTECTED, PROTECTED_EMPTY, SAVED_OBJECTS = ".opendistro-alerting-config", "webhooks", ".kibana_1"
BOOKS = {
    str(number): {"shelf": number % 10, "author": f"author {number}", "notes": [{"page": 1}, {"page": number}]}
    for number in range(1000)
}
DOCUMENTS = {
    "books": BOOKS,
    PROTECTED: {"1": {"monitor": "disk"}},
    PROTECTED_EMPTY: {},
    SAVED_OBJECTS: {"1": {"title": "sales"}},
}
FILTERS = {
    "document-level security": {"dls": '{"term": {"shelf": 0}}'},
    "field-level security": {"fls": ["~author"]},
    "field masking": {"masked_fields": ["author"]},
}
HARMFUL_TEMPLATE = {"mappings": {"_source": {"excludes": ["author"]}}, "settings": {"default_pipeline": "missing"}}
ACCOUNT = ("operator", "Filtered-horse-3")
TEMPLATE_READER = ("builder", "Filtered-horse-4")
# The security plugin counts the actions on templates as cluster permissions.
TEMPLATE_READER_ROLE = {
    "cluster_permissions": ["cluster:*", "cluster_composite_ops", "indices:data/*", "indices:admin/*template/get"],
    "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["*"]}],
}
SECURITY = "/_plugins/_security/api"
SETTINGS = f"""
plugins.security.system_indices.enabled: true
plugins.security.system_indices.indices: [{PROTECTED}, {PROTECTED_EMPTY}]
"""


async def create_old_indices(destination: Path) -> None:
    """Create a data directory with indices that are too old for the target version."""
    async with run_real_cluster(CREATED_ON, count=1) as old, httpx.AsyncClient(base_url=old.nodes[0].url) as client:
        shape = {"settings": {"number_of_shards": 2, "number_of_replicas": 0}}
        mappings = {"properties": {"notes": {"type": "nested"}}}
        for index, documents in DOCUMENTS.items():
            (await client.put(f"/{index}", json={**shape, "mappings": mappings}, timeout=60)).raise_for_status()
            lines = [line for key, source in documents.items() for line in ({"index": {"_id": key}}, source)]
            if body := "".join(f"{json.dumps(line)}\n" for line in lines):
                headers = {"Content-Type": "application/x-ndjson"}
                assert not (await client.post(f"/{index}/_bulk", content=body, headers=headers, timeout=60)).json()[
                    "errors"
                ]
        await old.stop_node(old.nodes[0])
        shutil.copytree(old.get_config_path(old.nodes[0]).parents[1] / "data", destination)


@dataclass
class ReindexSite:
    """A secured cluster and a state directory. `root` uses the admin certificate, which bypasses all filters."""

    cluster: SecuredCluster
    home: Path
    root: httpx.Client
    indices: list[str] = field(default_factory=lambda: list(DOCUMENTS))

    def adopt(self, account: tuple[str, str]) -> None:
        (password := self.home / "password").write_text(account[1])
        login = ("--user", account[0], "--password-file", str(password), "--ca", str(self.cluster.ca.file))
        run_cli_command(self.home, "cluster", "adopt", "shop", self.cluster.nodes[0].url, *login)

    def adopt_with_admin_certificate(self) -> None:
        certs = self.cluster.directory / "certs"
        (both := self.home / "admin.pem").write_text(
            (certs / "admin.pem").read_text() + (certs / "admin.key").read_text()
        )
        login = ("--client-cert", str(both), "--ca", str(self.cluster.ca.file))
        run_cli_command(self.home, "cluster", "adopt", "shop", self.cluster.nodes[0].url, *login)

    def grant_role(self, restriction: dict[str, Any], pattern: str = "boo*", *, hidden: bool = False) -> None:
        """Define the role that ACCOUNT has in addition to all_access."""
        permission = {"index_patterns": [pattern], "allowed_actions": ["read"], **restriction}
        role = {"index_permissions": [permission], "hidden": hidden}
        self.root.put(f"{SECURITY}/roles/extra", json=role).raise_for_status()
        self.root.put(f"{SECURITY}/rolesmapping/extra", json={"users": [ACCOUNT[0]]}).raise_for_status()

    def adopt_as_template_reader(self) -> None:
        """Use an unfiltered account that may not create index templates, and so cannot neutralize one."""
        self.root.put(f"{SECURITY}/roles/template_reader", json=TEMPLATE_READER_ROLE).raise_for_status()
        user = {"password": TEMPLATE_READER[1], "opendistro_security_roles": ["template_reader"]}
        self.root.put(f"{SECURITY}/internalusers/{TEMPLATE_READER[0]}", json=user).raise_for_status()
        self.adopt(TEMPLATE_READER)

    def put_template(self, body: dict[str, Any]) -> None:
        self.root.put("/_template/copies", json={"index_patterns": ["rebuilt-*"], **body}).raise_for_status()

    def run_reindex(self, *options: str) -> tuple[int, str, str]:
        """Run `shardlift reindex`, and return its exit code, stdout and stderr."""
        output, errors = self.home / "output", self.home / "errors"
        output.unlink(missing_ok=True)
        errors.unlink(missing_ok=True)
        args = ("reindex", "shop", "--for", TARGET, "--no-snapshot", "--yes", "--json", *options)
        code = ShardliftProcess(self.home, *args, output=output, errors=errors).wait(300)
        return code, output.read_text(), errors.read_text()

    def assert_intact(self, *copies: str) -> None:
        """Assert that each index is unchanged and writable, and that only the given copies exist."""
        for index in self.indices:
            self.root.put(f"/{index}/_doc/probe", json={}).raise_for_status()
            self.root.delete(f"/{index}/_doc/probe?refresh=true").raise_for_status()
            hits = self.root.get(f"/{index}/_search?size=2000").json()["hits"]["hits"]
            assert {hit["_id"]: hit["_source"] for hit in hits} == DOCUMENTS[index]
        assert set(self.root.get("/*rebuilt-*?expand_wildcards=all").json()) == set(copies)


def assert_refused(site: ReindexSite, evidence: str, *options: str) -> None:
    code, output, errors = site.run_reindex(*options)
    site.assert_intact()
    assert code != 0
    assert evidence in output + errors


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_index_rebuild_requires_unfiltered_account(tmp_path: Path) -> None:
    asyncio.run(create_old_indices(tmp_path / "data"))

    def configure_node(node: SecuredNode) -> None:
        shutil.copytree(tmp_path / "data", node.home / "data", dirs_exist_ok=True)
        settings = node.home / "config" / "opensearch.yml"
        settings.write_text(settings.read_text().replace("[all_access]", "[all_access, template_reader]") + SETTINGS)
        install_reindex_module(node.home / "engine", RUNNING)

    with (
        run_secured_cluster(RUNNING, count=1, before_start=configure_node) as cluster,
        create_engine_state_dir() as home,
    ):
        tls = make_client_ssl_context(cluster.ca.file)
        tls.load_cert_chain(cluster.directory / "certs/admin.pem", cluster.directory / "certs/admin.key")
        with httpx.Client(base_url=cluster.nodes[0].url, verify=tls, timeout=60) as root:
            site = ReindexSite(cluster, home, root)
            user = {"password": ACCOUNT[1], "backend_roles": ["admin"]}
            root.put(f"{SECURITY}/internalusers/{ACCOUNT[0]}", json=user).raise_for_status()
            site.adopt_with_admin_certificate()  # without host access, so any index may be protected
            assert_refused(site, "the security plugin's settings are unknown")
            assert_refused(site, "the security plugin's settings are unknown", "--system-indices")

            site.adopt(ACCOUNT)
            site.grant_role(FILTERS["document-level security"])
            assert_refused(site, f"cannot rebuild {PROTECTED_EMPTY}")  # it is empty, so only the rebuild notices
            root.delete(f"/{PROTECTED_EMPTY}").raise_for_status()
            site.indices.remove(PROTECTED_EMPTY)
            for name, restriction in FILTERS.items():
                site.grant_role(restriction)
                assert_refused(site, f"{name} on boo* in the role extra")
            site.grant_role(FILTERS["field masking"], hidden=True)
            assert_refused(site, "cannot read the definitions of its roles extra")

            site.put_template(HARMFUL_TEMPLATE)
            site.adopt_as_template_reader()
            assert_refused(site, "the index template copies changes")

            site.grant_role(FILTERS["field masking"], "orders-*")  # does not affect the other indices
            site.adopt(ACCOUNT)
            root.put("/_search/pipeline/mask", json={"response_processors": []}).raise_for_status()
            root.put("/books/_settings", json={"index.search.default_pipeline": "mask"}).raise_for_status()
            assert_refused(site, "index.search.default_pipeline is mask")
            findings = json.loads(site.run_reindex("--check")[1])["findings"]
            (command,) = next(finding["commands"] for finding in findings if finding["subject"] == "books")
            method, path, body = command.split(" ", 2)
            root.request(method, path, json=json.loads(body)).raise_for_status()

            code, output, errors = site.run_reindex()
            site.assert_intact("rebuilt-2-books")
            refused = {finding["subject"] for finding in json.loads(output)["findings"]}
            assert (code, refused) == (3, {PROTECTED, SAVED_OBJECTS}), errors
