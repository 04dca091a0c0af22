"""Tests that an application works after a snapshot restore.

They use secured nodes with all modules, and the roles that `cluster role` prints.
"""

import json
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

import pytest

from tests.support.api.running_server import poll_until
from tests.support.engine import secured
from tests.support.engine.application import EVENTS, PRODUCTS, USER
from tests.support.engine.full_distribution import ELASTICSEARCH_6, OPENSEARCH_2
from tests.support.engine.restore_cluster import RestoreTestCluster, open_restore_cluster
from tests.support.remedies.ledger import IN_X_PACK_6
from tests.support.remedies.sources import list_static_get_paths

pytestmark = pytest.mark.timeout(900)

OpenSite = Callable[..., AbstractContextManager[RestoreTestCluster]]
_ALL_FILES = shutil.ignore_patterns("*")
_OLD_ROLES = {"opensearch": ("shardlift", "shardlift_way_back"), "elasticsearch": ("shardlift",)}


@pytest.fixture
def site_of(shardlift, monkeypatch: pytest.MonkeyPatch) -> Iterator[OpenSite]:
    with tempfile.TemporaryDirectory(prefix="shardlift-backups-") as directory:
        Path(directory).chmod(0o777)
        yield partial(open_restore_cluster, backups=Path(directory), tools=(shardlift, monkeypatch))


def get_object_names(objects: list[dict[str, str]]) -> set[str]:
    return {f"{obj['kind']} {obj['name']}" for obj in objects}


def capture_restore_summary(site: RestoreTestCluster, indices: str, snapshot: str = "saved") -> str:
    """Restore the indices, and return the printed summary. Sizes vary between runs, so they are masked."""
    code, out, err = site.shardlift("snapshot", "restore", site.name, snapshot, "--indices", indices)
    assert code == 0, err
    return re.sub(r"[\d.]+ (?:[KM]i)?B\b", "<size>", out)


def fetch_restore_error(site: RestoreTestCluster, *options: str, snapshot: str = "saved", code: int) -> str:
    return site.restore_snapshot(*options, "--json", snapshot=snapshot, code=code)["message"]


def send_remedy_request(site: RestoreTestCluster, request: str) -> None:
    """Send the last request in a printed remedy."""
    start = max(request.rfind(f"{method} ") for method in ("PUT", "POST"))
    method, path, *body = request[start:].split(" ", 2)
    site.app.request_as_admin(f"{method} {path}", json.loads(body[0]) if body else None)


def corrupt_index(site: RestoreTestCluster, index: str) -> None:
    """Delete the index's files while its node is stopped."""
    (node,) = site.cluster.nodes
    uuid = site.app.request_as_admin(f"GET {index}/_settings")[index]["settings"]["index"]["uuid"]
    secured.stop_node(node)
    (shard,) = (node.home / "data").glob(f"**/indices/{uuid}/0")
    shutil.rmtree(shard)
    secured.start_node(node)
    secured._wait_for_endpoint(
        site.cluster, "/_cluster/health/orders-*?wait_for_status=green&wait_for_no_initializing_shards=true"
    )


@pytest.mark.parametrize("reference", [OPENSEARCH_2, ELASTICSEARCH_6])
def test_restore_to_new_cluster_recreates_whole_application(site_of: OpenSite, reference: str) -> None:
    with site_of(reference, "lost") as site:
        site.app.install()
        assert "warning" not in site.run("snapshot", "create", "lost", "--name", "saved")
        orders = site.app.count_documents("orders")
    with site_of(reference, "fresh", readonly=True) as site:
        result = site.restore_snapshot("--json")
        assert (result["missing"], result["warnings"], result["suspended"], result["aliases"]) == ([], [], [], True)
        assert {"stored_script by-brand", "ingest_pipeline prices", "legacy_template orders"} <= get_object_names(
            result["created"]
        )
        assert site.cluster.request("GET", "/products/_search", login=USER).status_code == 401, "users are not restored"
        site.app.add_user()
        assert site.app.count_documents("orders") == orders
        site.app.check_features()


def test_restoring_indices_creates_only_their_dependencies(site_of: OpenSite, wording) -> None:
    with site_of(OPENSEARCH_2, "shop") as site:
        app = site.app
        app.install()
        app.request_as_admin("PUT .kibana_3", {"aliases": {".kibana": {}}})
        site.run("snapshot", "create", "shop", "--name", "saved")
        app.check_features()  # rolls over again
        for path in (f"{PRODUCTS},orders-000002,.kibana_3", "_data_stream/events", "_index_template/events"):
            app.request_as_admin(f"DELETE {path}")
        for path in ("_ingest/pipeline/p*", "_scripts/add-tax", "_scripts/rank", "_search/pipeline/listed"):
            app.request_as_admin(f"DELETE {path}")

        renamed = site.restore_snapshot("--indices", EVENTS, "--rename", "old-*", "--json", code=1)
        assert ([obj["name"] for obj in renamed["missing"]], renamed["created"]) == (["old-events"], [])
        send_remedy_request(site, renamed["missing"][0]["remedy"])
        app.request_as_admin("POST old-events/_rollover")

        result = site.restore_snapshot("--indices", f"{PRODUCTS},orders-000002", "--json")
        pipelines = {"ingest_pipeline products", "ingest_pipeline prices", "search_pipeline listed"}
        aliases = {"alias products", "alias cheap", "alias orders"}
        assert get_object_names(result["created"]) == {"stored_script add-tax", *pipelines, *aliases}
        assert get_object_names(result["not_needed"]) == {"stored_script rank", "index_template events"}
        writers = {name: body["aliases"]["orders"] for name, body in app.request_as_admin("GET _alias/orders").items()}
        assert [name for name, alias in writers.items() if alias["is_write_index"]] == ["orders-000003"]

        assert capture_restore_summary(site, EVENTS) == wording(name="data stream")
        assert capture_restore_summary(site, "-*") == wording(name="objects")
        assert capture_restore_summary(site, ".kibana*") == wording(name="system index")
        app.request_as_admin("GET .kibana")
        app.check_features()

        app.request_as_admin("DELETE _ingest/pipeline/prices")
        app.request_as_admin("PUT _snapshot/backups/foreign?wait_for_completion=true")
        app.request_as_admin(f"DELETE {PRODUCTS}")
        printed = capture_restore_summary(site, PRODUCTS, snapshot="foreign")
        assert printed == wording(name="external snapshot")
        assert "PUT _ingest/pipeline/prices" in printed
        app.request_as_admin("PUT _ingest/pipeline/prices", {"processors": []})
        app.request_as_admin(f"PUT {PRODUCTS}/_doc/works", {"brand": "A", "price": 1})
        refused = fetch_restore_error(site, "--indices", "-*", "--global-state", "--yes", snapshot="foreign", code=3)
        assert refused == wording(name="global state")


@pytest.mark.parametrize("reference", [OPENSEARCH_2, ELASTICSEARCH_6])
def test_damaged_index_is_replaced_after_safety_snapshot(site_of: OpenSite, reference: str, wording) -> None:
    with site_of(reference, "shop") as site:
        app = site.app
        app.install()
        site.run("snapshot", "create", "shop", "--name", "saved")
        app.request_as_user("PUT products/_doc/late?refresh=true", {"brand": "Late", "price": 5000})
        assert "--replace" in site.restore_snapshot("--indices", PRODUCTS, code=3)
        assert fetch_restore_error(site, "--indices", PRODUCTS, "--replace", code=2) == wording

        result = site.restore_snapshot("--indices", PRODUCTS, "--replace", "--yes", "--json")
        assert site.cluster.request("GET", "/products/_doc/late").status_code == 404
        site.restore_snapshot("--rename", "before-*", snapshot=result["safety_snapshot"])
        app.request_as_admin(f"GET before-{PRODUCTS}/_doc/late")

        corrupt_index(site, PRODUCTS)
        assert site.restore_snapshot("--indices", PRODUCTS, "--replace", "--yes", "--json")["status"] == "SUCCESS"
        app.check_features()

        app.request_as_admin("DELETE orders-000001")
        app.request_as_admin("PUT orders-000001", {"settings": {"number_of_shards": 2}})
        assert "shards" in site.restore_snapshot("--indices", "orders-000001", "--replace", "--yes", code=3)
        app.request_as_admin("PUT orders-000001/_doc/reopened", {})

        if site.engine == "elasticsearch":
            app.request_as_admin(f"POST {PRODUCTS}/_close")
            send_remedy_request(
                site, site.restore_snapshot("--indices", PRODUCTS, "--replace", "--yes", "--json", code=3)["remedy"]
            )
            site.restore_snapshot("--indices", PRODUCTS, "--replace", "--yes")
            app.request_as_admin("DELETE _scripts/rank")
            result = site.restore_snapshot("--indices", "-*", "--global-state", "--yes", "--json")
            assert "stored_script rank" not in get_object_names(result["created"]), "the engine has restored it"
            assert result["safety_snapshot"] in site.run("snapshot", "list", "shop")
            app.check_features()


def test_backing_indices_are_replaced_inside_their_data_stream(site_of: OpenSite) -> None:
    first, second = f".ds-{EVENTS}-000001", f".ds-{EVENTS}-000002"
    with site_of(OPENSEARCH_2, "shop") as site:
        app = site.app
        app.install()
        app.check_features()
        site.run("snapshot", "create", "shop", "--name", "saved")
        corrupt_index(site, second)
        site.restore_snapshot("--indices", second, "--replace", "--yes")
        assert app.count_documents(EVENTS) == 2

        corrupt_index(site, f".ds-{EVENTS}-000003")  # the write index
        app.request_as_admin(f"DELETE {second}")
        result = site.restore_snapshot("--indices", EVENTS, "--replace", "--yes", "--json", code=1)
        assert (first in result["replaced"], get_object_names(result["missing"])) == (True, {f"backing_index {second}"})
        send_remedy_request(site, result["missing"][0]["remedy"])
        app.request_as_admin(f"POST {EVENTS}/_refresh")
        assert app.count_documents(EVENTS) == 2
        app.check_features()


def test_ilm_is_suspended_only_for_indices_it_would_delete(site_of: OpenSite) -> None:
    with site_of(ELASTICSEARCH_6, "shop") as site:
        app = site.app
        app.install()

        def set_deletion_age(age: str) -> None:
            phases = {"delete": {"min_age": age, "actions": {"delete": {}}}}
            app.request_as_admin("PUT _ilm/policy/short", {"policy": {"phases": phases}})

        def has_expired_index() -> bool:
            return site.cluster.request("HEAD", "/expired").is_success

        set_deletion_age("1d")
        app.request_as_admin("PUT expired", {"settings": {"lifecycle.name": "short", "number_of_replicas": 0}})
        site.run("snapshot", "create", "shop", "--name", "saved")
        set_deletion_age("1s")
        poll_until(has_expired_index, lambda found: not found)
        app.request_as_admin("DELETE orders-000001")
        app.request_as_admin(
            "PUT _cluster/settings", {"transient": {"indices.lifecycle.poll_interval": "10m"}}
        )  # the default

        site.assign_roles("shardlift")
        (unprotected,) = site.restore_snapshot("--indices", "expired", "--rename", "copy", "--json", code=1)["missing"]
        send_remedy_request(site, unprotected["remedy"])
        site.assign_roles("shardlift", "shardlift_restore")
        result = site.restore_snapshot("--indices", "expired,orders-000001", "--json")

        (suspended,) = result["suspended"]
        assert (suspended["index"], suspended["policy"]) == ("expired", "short")
        assert app.request_as_admin("GET orders-000001/_ilm/explain")["indices"]["orders-000001"]["managed"]
        app.request_as_admin("PUT _cluster/settings", {"transient": {"indices.lifecycle.poll_interval": None}})
        app.request_as_admin("PUT witness", {"settings": {"lifecycle.name": "short"}})
        poll_until(lambda: site.cluster.request("HEAD", "/witness").status_code, lambda status: status == 404)
        assert (has_expired_index(), site.cluster.request("HEAD", "/copy").is_success) == (True, True)
        send_remedy_request(site, suspended["resume"])
        poll_until(has_expired_index, lambda found: not found)


@pytest.mark.parametrize("reference", [OPENSEARCH_2, ELASTICSEARCH_6])
def test_restore_without_restore_role_reports_skipped_objects(site_of: OpenSite, reference: str, wording) -> None:
    with site_of(reference, "shop") as site:
        app, old = site.app, _OLD_ROLES[site.engine]
        app.install()
        site.run("snapshot", "create", "shop", "--name", "saved")
        site.assign_roles(*old)
        if site.engine == "elasticsearch":  # on OpenSearch, these roles never allowed a snapshot
            code, _, warning = site.shardlift("snapshot", "create", "shop", "--name", "later")
            assert (code, warning) == (0, wording(name="skipped objects"))
        for path in (f"{PRODUCTS},orders-000001", "_ingest/pipeline/prices"):
            app.request_as_admin(f"DELETE {path}")

        code = 1 if site.engine == "opensearch" else 0
        assert site.restore_snapshot("--indices", PRODUCTS, "--json", code=code)["aliases"] is True
        missing = site.restore_snapshot("--indices", "orders-000001", "--json", code=1)["missing"]
        (alias,) = (candidate for candidate in missing if candidate["kind"] == "alias")
        send_remedy_request(site, alias["remedy"])
        assert app.request_as_admin("GET _alias/orders")["orders-000002"]["aliases"]["orders"] == {
            "is_write_index": True
        }
        assert "shardlift_restore" in site.restore_snapshot("--indices", PRODUCTS, "--replace", "--yes", code=3)

        site.assign_roles(*old, "shardlift_restore")
        assert site.restore_snapshot("--indices", "-*", "--json")["missing"] == []
        app.check_features()


def test_feature_states_are_restored_only_on_request(site_of: OpenSite, wording) -> None:
    """The test archive has no Kibana module, so `tasks` stands in for the feature `kibana`."""
    with site_of("elasticsearch:8.19.21", "shop") as site:
        admin = site.app.request_as_admin

        def has_user() -> bool:
            return site.cluster.request("GET", "/_security/user/early").is_success

        admin("PUT _security/user/early", {"password": "Early-horse-1", "roles": []})
        admin("PUT _ingest/pipeline/empty", {"processors": [], "description": "saved"})
        admin("PUT books", {"settings": {"number_of_replicas": 0}})
        task = admin("POST books/_forcemerge?wait_for_completion=false")["task"]
        poll_until(lambda: site.cluster.request("HEAD", "/.tasks").is_success, bool)
        admin(f"GET _tasks/{task}?wait_for_completion=true")
        admin("PUT _snapshot/backups/saved?wait_for_completion=true")
        admin("DELETE _security/user/early")
        admin("PUT _ingest/pipeline/empty", {"processors": [], "description": "changed"})

        assert "--replace" in site.restore_snapshot("--indices", ".tasks", code=3)
        replacing = "--indices", ".tasks", "--replace", "--repository", "backups", "--yes", "--json"
        assert site.restore_snapshot(*replacing)["feature_states"] == ["tasks"]
        assert site.restore_snapshot("--indices", ".security-7", "--json", code=2)["remedy"] == wording
        assert fetch_restore_error(site, "--indices", "-*", "--global-state", code=2) == wording

        result = site.restore_snapshot("--indices", "-*", "--global-state", "--yes", "--json")
        assert (result["feature_states"], has_user()) == (["tasks"], False)
        assert admin("GET _ingest/pipeline/empty")["empty"]["description"] == "saved"

        site.restore_snapshot("--indices", "-*", "--feature-states", "security", "--yes")
        poll_until(has_user, bool)


def test_x_pack_accepts_requests_printed_in_remedies(site_of: OpenSite) -> None:
    paths = [path for path in list_static_get_paths() if path.startswith(IN_X_PACK_6)]
    assert paths
    with site_of(ELASTICSEARCH_6, "shop") as site:
        assert {path: site.cluster.request("GET", path).status_code for path in paths} == dict.fromkeys(paths, 200)


def test_check_reports_elasticsearch_6_deprecations(site_of: OpenSite) -> None:
    dates = {"_doc": {"properties": {"time": {"type": "date", "format": "YYYY-MM-dd'T'HH:mm:ssZ"}}}}
    with site_of(ELASTICSEARCH_6, "shop") as site:
        site.app.request_as_admin("PUT _template/events", {"index_patterns": ["events-*"], "mappings": dates})
        check = ("check", "shop", "--to", "elasticsearch:7.17.29", "--downtime", "--json")
        findings = site.shardlift(*check)[1]["findings"]

        site.assign_roles("superuser")  # the printed role cannot read the whole template
        blocks = site.shardlift(*check)[1]["findings"]
        (remedy,) = (finding["remedy"] for finding in blocks if finding["rule"] == "date_formats_compatible")
        send_remedy_request(site, remedy.partition("; or, if this finding is wrong")[0])
        site.app.request_as_admin("PUT events-1/_doc/1", {"time": "2026-01-05T12:00:00+01:00"})
        assert "date_formats_compatible" not in {finding["rule"] for finding in site.shardlift(*check)[1]["findings"]}
    assert any("TLS v1.0" in finding["reason"] for finding in findings if finding["rule"] == "deprecations_resolved"), (
        findings
    )
    assert [finding["subject"] for finding in findings if finding["rule"] == "date_formats_compatible"] == ["events"]


def test_restore_reports_missing_synonyms_file(site_of: OpenSite, wording) -> None:
    with site_of(OPENSEARCH_2, "lost") as site:
        (site.cluster.nodes[0].home / "config" / "synonyms.txt").write_text("tv, television\n")
        analysis = {
            "filter": {"same": {"type": "synonym", "synonyms_path": "synonyms.txt"}},
            "analyzer": {"default": {"tokenizer": "standard", "filter": ["same"]}},  # an unused filter reads no file
        }
        site.app.request_as_admin("PUT articles", {"settings": {"number_of_replicas": 0, "analysis": analysis}})
        site.run("snapshot", "create", "lost", "--name", "saved")
    with site_of(OPENSEARCH_2, "fresh", readonly=True) as site:
        assert site.restore_snapshot("--json", code=1)["warnings"] == wording
        site.app.request_as_admin("DELETE articles")
        (site.cluster.nodes[0].home / "config" / "synonyms.txt").write_text("tv, television\n")
        site.restore_snapshot()


def test_restore_reports_node_that_cannot_read_repository(site_of: OpenSite, shardlift, monkeypatch, wording) -> None:
    def copy_to_first_node(node: secured.SecuredNode) -> None:
        first, file = node.name == "node-1", node.home / "config" / "opensearch.yml"
        shutil.copytree(site_of.keywords["backups"], node.home / "own/copy", ignore=None if first else _ALL_FILES)
        roles = "" if first else "node.roles: [data]\n"
        file.write_text(f"{file.read_text().replace(', node-2]', ']')}path.repo: [{node.home / 'own'}]\n{roles}")

    with site_of("opensearch:2.19.4", "lost") as site:
        site.app.request_as_admin("PUT basket", {"settings": {"number_of_shards": 4, "number_of_replicas": 0}})
        site.run("snapshot", "create", "lost", "--name", "saved")
    with secured.run_secured_cluster("opensearch:2.19.4", count=2, before_start=copy_to_first_node) as cluster:
        site = RestoreTestCluster("fresh", "opensearch", cluster, shardlift, monkeypatch)
        site.adopt()
        site.app.request_as_admin(
            "PUT _snapshot/copy", {"type": "fs", "settings": {"location": "copy", "readonly": True}}
        )
        engine_error, _, advice = site.restore_snapshot("--json", code=1)["problem"].partition("node-2. ")
        assert "SnapshotMissingException" in engine_error
        assert advice == wording


def test_repository_of_other_engine_is_not_reported_as_corrupt(site_of: OpenSite, wording) -> None:
    with site_of("elasticsearch:8.19.21", "old") as site:
        site.app.request_as_admin("PUT _snapshot/backups/saved?wait_for_completion=true")
    with site_of("opensearch:2.19.4", "new", readonly=True) as site:
        assert site.restore_snapshot("--json", code=1)["remedy"] == wording
