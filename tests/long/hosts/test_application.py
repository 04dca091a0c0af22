"""Tests that an application works through an upgrade of the full packages, a rejection and disaster recovery."""

import json
import threading
from functools import partial
from pathlib import Path

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss import v1

from tests.support.cli_process import run_cli_command
from tests.support.engine.application import EVENTS, USER
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.full_cluster import (
    DROPPED,
    TARGET,
    VERSION,
    create_full_cluster,
    grant_printed_roles,
    make_sample_application,
    register_repository,
    repeat_in_background,
    store_dropped_setting,
)
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address
from tests.support.real_hosts.upgrades import fetch_node_versions

_SECURITY_ADMIN = (
    "sudo env OPENSEARCH_JAVA_HOME=/usr/share/opensearch/jdk bash "
    f"/usr/share/opensearch/plugins/opensearch-security/tools/securityadmin.sh -icl -nhnv -h {get_host_address('h1')} "
    "-cacert /tmp/ca.pem -cert /tmp/admin.pem -key /tmp/admin.key"
)


def start_upgrade_with_sdk(home: Path) -> None:
    keys = json.loads(run_cli_command(home, "credentials", "--json"))
    url = json.loads((home / "serve.json").read_text())["url"]
    credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
    sdk = v1.CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
    cluster = json.loads(run_cli_command(home, "cluster", "show", "books", "--json"))["cluster_id"]
    image = f"opensearch:{TARGET}"  # not in the catalog
    body = {"target_image_id": image, "upgrade_type": "cross", "agency": "a", "indices_backup_check": True}
    assert sdk.upgrade_core(v1.UpgradeCoreRequest(cluster, "all", body)).status_code == 200


def run_security_admin(books: BooksCluster, arguments: str) -> None:
    for name in ("ca.pem", "admin.pem", "admin.key"):
        books.rack.run("h1", f"cat >/tmp/{name}", books.ca.with_name(name).read_bytes())
    books.rack.run("h1", f"{_SECURITY_ADMIN} {arguments}")


def test_application_works_during_canary_rejection_and_rolling_upgrade(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_full_cluster(rack, tmp_path, len(HOSTS))
    app = make_sample_application(books)
    app.install()
    register_repository(books, tmp_path.name)
    grant_printed_roles(books, fast_home, UPGRADE_ACCOUNT[0])
    rollover_lock = threading.Lock()  # until a rollover responds, searches miss the shard of its new index

    def check_application() -> None:
        with rollover_lock:
            app.check_features(rollover=False)

    with (
        start_operator_session(books, fast_home, monkeypatch) as operator,
        repeat_in_background(partial(store_dropped_setting, books), 3),
    ):
        with repeat_in_background(check_application, 1) as checks:
            operator.upgrade_canary(TARGET, "--no-rehearse")
            operator.run("task", "reject", "books", "--watch")
        assert (fetch_node_versions(books), len(checks) > 5) == ([VERSION] * len(HOSTS), True)
        app.check_features()

        operator.run("snapshot", "create", "books")
        with repeat_in_background(check_application, 1) as checks:
            start_upgrade_with_sdk(fast_home)
            operator.wait_for(lambda task: task["nodes_completed"] or task["status"] != "RUNNING")
            with rollover_lock:
                app.request_as_user(f"POST {EVENTS}/_rollover")
            task = operator.wait_for(lambda task: task["status"] != "RUNNING")
    assert (task["status"], f"{DROPPED}=true" in task["fail_message"]) == ("SUCCESS", True), task["fail_message"]
    assert (fetch_node_versions(books), len(checks) > 20) == ([TARGET] * len(HOSTS), True)
    assert not any(books.request("GET", "/_cluster/settings").json().values())
    app.check_features()


def test_lost_cluster_is_rebuilt_from_snapshot_on_old_version(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, users = create_full_cluster(rack, tmp_path / "first", 1), f"{BACKUPS}/{tmp_path.name}-users"
    make_sample_application(books).install()
    events = make_sample_application(books).count_documents(EVENTS)
    register_repository(books, tmp_path.name)
    grant_printed_roles(books, fast_home, UPGRADE_ACCOUNT[0])
    run_security_admin(books, f"-backup {users}")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        operator.run("snapshot", "create", "books", "--name", "before-upgrade")
        operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--backup-check", "--watch")
        operator.run("task", "finalize", "books")
        make_sample_application(books).check_features()

        books = create_full_cluster(rack, tmp_path / "second", 1)
        app = make_sample_application(books)
        assert books.request("GET", "/", login=USER).status_code == 401
        run_security_admin(books, f"-cd {users}")
        register_repository(books, tmp_path.name, readonly=True)
        operator.run("cluster", "forget", "books")
        operator.run("cluster", "adopt", "rebuilt", books.url, "--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca))
        printed = operator.run("snapshot", "restore", "rebuilt", "before-upgrade")
    assert ("Action required" in printed, fetch_node_versions(books), app.count_documents(EVENTS)) == (
        False,
        [VERSION],
        events,
    )
    app.check_features()
