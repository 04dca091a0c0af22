"""Tests what a role on an index's old name allows after a rebuild, and that the printed remedy restores the rest."""

import re

import pytest

from shardlift.engine.index_roles import parse_index_roles
from shardlift.model import Rebuild
from shardlift.planning.reindex.roles import check_role_coverage
from tests.support.engine.secured import run_secured_cluster

_USER = ("app", "Borrowing-horse-6")


@pytest.mark.parametrize("reference", ["elasticsearch:8.19.21", "opensearch:2.19.4"])
def test_only_elasticsearch_roles_need_the_new_name(reference):
    is_opensearch = reference.startswith("opensearch")
    with run_secured_cluster(reference, count=1) as cluster:

        def put_role(*patterns):
            if is_opensearch:
                indices = [{"index_patterns": patterns, "allowed_actions": ["indices_all"]}]
                path, role = (
                    "/_plugins/_security/api/roles/app",
                    {"cluster_permissions": ["cluster_composite_ops"], "index_permissions": indices},
                )
            else:
                path, role = "/_security/role/app", {"indices": [{"names": patterns, "privileges": ["all"]}]}
            cluster.request("PUT", path, role).raise_for_status()

        def can_write(index):
            return cluster.request("PUT", f"/{index}/_doc/1", {"page": 1}, login=_USER).is_success

        put_role("books*")
        users, key = (
            ("/_plugins/_security/api/internalusers", "opendistro_security_roles")
            if is_opensearch
            else ("/_security/user", "roles")
        )
        cluster.request("PUT", f"{users}/{_USER[0]}", {"password": _USER[1], key: ["app"]}).raise_for_status()
        rebuild = Rebuild("books", "rebuilt-8-books")
        cluster.request("PUT", f"/{rebuild.new}", {"aliases": {rebuild.index: {}}}).raise_for_status()
        assert (can_write(rebuild.index), can_write(rebuild.new)) == (True, is_opensearch)
        if not is_opensearch:
            roles = parse_index_roles(cluster.request("GET", "/_security/role").json())
            (finding,) = check_role_coverage([rebuild], roles)
            put_role("books*", *re.findall(r"rebuilt-[^,]+", finding.remedy))
            assert (finding.subject, can_write(rebuild.new)) == ("role app", True)
