"""README's upgrade, and the CSS SDK's, leave a way back that a new cluster of the old version restores."""

import json
import re
import shlex
from pathlib import Path

import httpx
import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss import v1

from tests.support.cli_process import run_cli_command
from tests.support.engine import way_back
from tests.support.engine.secured import ADMIN
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.manual_samples import DOCS
from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.operators import CliOperator, start_operator_session
from tests.support.real_hosts.rack import BACKUPS
from tests.support.real_hosts.upgrades import fetch_node_versions

TARGET = "3.4.0"


def upgrade_as_in_readme(operator: CliOperator) -> None:
    (command,) = re.findall(r"(?m)^shardlift (upgrade prod .*)$", (DOCS.parent / "README.md").read_text())
    printed = operator.run(*shlex.split(command.replace("prod", "books")), "--until", "approval")
    assert "the snapshot nightly-1 of the policy nightly to finish" in printed
    operator.run("task", "approve", "books", "--watch")


def upgrade_with_sdk(operator: CliOperator) -> None:
    keys = json.loads(run_cli_command(operator.home, "credentials", "--json"))
    url = json.loads((operator.home / "serve.json").read_text())["url"]
    credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
    sdk = v1.CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
    cluster = json.loads(run_cli_command(operator.home, "cluster", "show", "books", "--json"))["cluster_id"]
    body = v1.UpgradingTheKernelBody(f"opensearch:{TARGET}", "cross", indices_backup_check=True, agency="a")
    sdk.upgrade_core(v1.UpgradeCoreRequest(cluster, "all", body))
    assert "of the policy nightly" in operator.wait_for(lambda task: "nightly" in str(task["waits"]))["waits"]["reason"]
    operator.wait_for(lambda task: task["status"] != "RUNNING")
    (detail,) = sdk.upgrade_detail(v1.UpgradeDetailRequest(cluster)).detail_list
    assert detail.status == "SUCCESS"


@pytest.mark.parametrize("upgrade", [upgrade_as_in_readme, upgrade_with_sdk])
def test_way_back_is_restored_into_the_old_version(
    books: BooksCluster, upgrade, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The account has only the printed role for upgrades. The scheduled snapshot outlasts the rehearsal."""
    location = f"{BACKUPS}/{tmp_path.parent.name}-{tmp_path.name}"
    way_back.register_slow_repository(books.request, location, 4000)
    way_back.create_index(books.request, shards=3, replicas=1)
    earlier = "/_snapshot/shardlift/earlier?wait_for_completion=true"
    books.request("PUT", earlier).raise_for_status()  # for the backup check of CSS
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=make_client_ssl_context(books.ca), timeout=60) as client:
        way_back.add_documents(client)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        way_back.start_scheduled_snapshot(books.request)
        upgrade(operator)
        assert fetch_node_versions(books) == [TARGET] * 3
        task = json.loads(run_cli_command(fast_home, "task", "show", "books", "--json"))
        name = way_back.assert_own_snapshot_followed(books.request, task, VERSION)

        operator.run("cluster", "forget", "books")
        books.reset()
        way_back.register_for_restore(books.request, location)
        monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
        operator.run("cluster", "adopt", "rebuilt", books.url, "--user", ADMIN[0], "--ca", str(books.ca))
        operator.run("snapshot", "restore", "rebuilt", name)
    assert fetch_node_versions(books) == [VERSION] * 3
    way_back.assert_documents_restored(books.request)
    books.reset()
