"""Tests of version comparisons on real hosts: OpenSearch 2.19.4 with 3.4.0, and Elasticsearch 7.17 with 8.19.0."""

import asyncio
import json
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from shardlift.engine.roles import build_role
from shardlift.errors import DriverError
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.hosts.ssh.sandbox import UnitSandbox
from shardlift.model import EngineKind, SshAccess
from shardlift.model.comparison import Request
from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import ADMIN
from tests.support.engine.server import generate_traffic
from tests.support.real_hosts import shop, unusual_indices
from tests.support.real_hosts.archives import TARGET, TARGET_ARCHIVE, open_archive_cluster
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.comparison_results import find_files_with_secret, get_source_snapshots
from tests.support.real_hosts.packages import ELASTICSEARCH_PLUGIN
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address
from tests.support.real_hosts.shop import SECRET
from tests.support.real_hosts.small_cluster import TARGETS, open_small_cluster
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    adopt_over_ssh,
    export_credentials,
    run_blocked_command,
    wait_for_host_cleanup,
)

ShopFactory = Callable[[str], BooksCluster]
# Observed differences between the versions: the change type, and a phrase from its finding.
DIFFERENCES = {
    "opensearch": [
        ("order", "a factor of 0.45"),
        ("total", "min_score"),
        ("order", "a score of 1"),
        ("order", "top hits changed"),
        ("total", "Regular expressions with ~"),
        ("format", "formatted differently"),
        ("fails", "failed to parse date field"),
        ("write", "failed to parse field [sent]"),
    ],
    "elasticsearch": [
        *(("fails", phrase) for phrase in ("_id field", "[interval]", "[_term]", "[common]", "[type]")),
        ("fails", "[strictDateOptionalTime]"),
        ("warning", "from and to"),
        ("warning", "[force_source]"),
        ("total", "terminate_after"),
    ],
}
USER_QUERIES = f"""\
GET shop-next/_search
{{"query": {{"regexp": {{"tag": "~({SECRET}-tag)"}}}}, "sort": ["_id"]}}

DELETE shop
GET sh*/_count
{{"query": {{"range": {{"sold": {{"gte": "now-30y/d"}}}}}}}}
GET shop/_search
{{"query": {{"function_score": {{"random_score": {{}}}}}}}}
GET shop/_search
{{"aggs": {{"{SECRET}": {{"percentiles": {{"field": "price"}}}}}}}}
"""
_REPOSITORY = f"sudo find {BACKUPS} -printf '%p %T@\\n' -type f -exec sha256sum {{}} + | sort"
_SANDBOX = "/var/lib/shardlift-host/sandbox"
# Probes what the engine's user can do inside the sandbox's namespaces. h2 is another test host.
_ABILITIES = f"""
sudo nsenter -t $(systemctl show -p MainPID --value shardlift-sandbox-node) -n -m \\
    setpriv --reuid opensearch --regid opensearch --init-groups bash -c '
    timeout 2 bash -c ": </dev/tcp/{get_host_address("h2")}/22" 2>/dev/null && echo network
    test -w {BACKUPS} && echo repository
    test -e /etc/opensearch/opensearch.yml && grep -c security /etc/opensearch/opensearch.yml'
timeout 2 bash -c ': </dev/tcp/127.0.0.1/19200' 2>/dev/null && echo reached
sudo stat -c '%U %G %a' /var/lib/opensearch {_SANDBOX}/data1
"""


@pytest.fixture
def shop_of(rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> ShopFactory:
    """A factory for an adopted single-node cluster with test data. Its account has only the printed role."""

    def create_adopted_cluster(engine: str) -> BooksCluster:
        books = open_small_cluster(rack, engine, 1, build_role(EngineKind(engine), samples=True))
        shop.create_sample_indices(books)
        books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        export_credentials(books, monkeypatch)
        adopt_over_ssh(books, fast_home)
        return books

    return create_adopted_cluster


def list_missed_differences(comparison: dict[str, Any], engine: str) -> list[tuple[str, str]]:
    generated = [difference for difference in comparison["differences"] if "made" in difference["queries"]]
    print(
        *(
            f"{difference['change']}: {difference['title']}: "
            f"{difference['old']} -> {difference['new']} {difference['queries']}"
            for difference in generated
        ),
        sep="\n",
    )
    reported = [
        (difference["change"], f"{difference['title']} {difference['new']} {difference['remedy']}")
        for difference in generated
    ]
    return [
        (change, phrase)
        for change, phrase in DIFFERENCES[engine]
        if not any(change == a and phrase in b for a, b in reported)
    ]


@pytest.mark.parametrize("engine", DIFFERENCES)
async def test_known_differences_are_found_in_sample_and_snapshot(
    shop_of: ShopFactory, fast_home: Path, tmp_path: Path, engine: str
) -> None:
    books, to, report = shop_of(engine), TARGETS[engine], tmp_path / "report.html"
    (tmp_path / "own.txt").write_text(USER_QUERIES)
    options = ("--queries", str(tmp_path / "own.txt"), "--report", str(report))
    assert "Not compared" in run_blocked_command(fast_home, "check", "books", "--to", to)
    async with generate_traffic([books.url], books.ca):
        comparison = await asyncio.to_thread(shop.run_comparison, fast_home, tmp_path, to, *options)
        assert (list_missed_differences(comparison, engine), get_source_snapshots(comparison)) == (
            [],
            {"books": "", "letters": "", "shop": ""},
        )
        assert [
            difference["lines"]
            for difference in comparison["differences"]
            if "file" in difference["queries"] and difference["breaks"]
        ] == [[1]]
        assert comparison["compared"]["file"] == 4
        coverage = comparison["coverage"]
        assert coverage["total_documents"] >= coverage["documents"] >= 12_200
        assert "no snapshot repository" in coverage["obstacles"][0]
        assert coverage["command"].startswith("shardlift compare"), "it adds shop-next, and cannot take a snapshot"
        assert find_files_with_secret(fast_home, tmp_path) == ["own.txt"]

        await asyncio.to_thread(shop.take_snapshot, books)
        before = books.rack.run("h1", _REPOSITORY)
        comparison = await asyncio.to_thread(shop.run_comparison, fast_home, tmp_path, to, *options, "--show-values")
    assert (
        list_missed_differences(comparison, engine),
        set(get_source_snapshots(comparison).values()),
        comparison["notes"],
    ) == (
        [],
        {"nightly"},
        [],
    )
    assert books.rack.run("h1", _REPOSITORY) == before
    assert find_files_with_secret(fast_home, tmp_path) == ["output", "own.txt", "report.html"]
    assert SECRET not in books.rack.run("h1", "sudo journalctl --no-pager")
    await wait_for_host_cleanup(books.rack, books.hosts)
    assert "different results" in run_blocked_command(fast_home, "check", "books", "--to", to)


@pytest.mark.parametrize("engine", DIFFERENCES)
async def test_same_release_and_patch_release_show_no_differences(
    shop_of: ShopFactory, fast_home: Path, tmp_path: Path, engine: str
) -> None:
    """The snapshot of the last two runs has deleted documents, which a merge would drop."""
    books = shop_of(engine)
    shop.add_patch_repository(books)
    (tmp_path / "own.txt").write_text(USER_QUERIES)
    targets = [books.version, *[shop.PATCH] * (engine == "opensearch")]
    async with generate_traffic([books.url], books.ca):
        for run in range(3):
            for to in targets:
                options = (to, "--queries", str(tmp_path / "own.txt"))
                comparison = await asyncio.to_thread(shop.run_comparison, fast_home, tmp_path, *options)
                print(to, comparison["compared"], get_source_snapshots(comparison))
                assert (comparison["differences"], comparison["compared"]["made"] > 100) == ([], True)
            if not run:
                await asyncio.to_thread(shop.delete_sample_documents, books)
                await asyncio.to_thread(shop.take_snapshot, books)


@pytest.mark.parametrize("engine", DIFFERENCES)
def test_unusual_indices_cause_no_false_positives(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    books = open_small_cluster(rack, engine, 1, build_role(EngineKind(engine), samples=True))
    unusual_indices.create_unusual_indices(books)
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)
    usable = {*unusual_indices.KINDS, *[unusual_indices.STREAM] * (engine == "opensearch")} - {"shut", ".dashboards"}
    (tmp_path / "own.txt").write_text(
        'GET long/_search\n{"size": 1, "sort": ["_doc"]}\n' * 9 + "GET long/_search?size=60"
    )
    comparison = shop.run_comparison(fast_home, tmp_path, books.version, "--queries", str(tmp_path / "own.txt"))
    assert (comparison["compared"]["file"], comparison["queries_left_out"]) == (10, []), (
        "these responses are several megabytes each"
    )
    assert (comparison["differences"], comparison["notes"], get_source_snapshots(comparison)) == (
        [],
        [],
        dict.fromkeys(usable - {"bare"}, ""),
    )
    shop.take_snapshot(books)
    comparison = shop.run_comparison(fast_home, tmp_path, TARGETS[engine])
    assert (comparison["notes"], get_source_snapshots(comparison)) == ([], dict.fromkeys(usable, "nightly"))
    assert [
        difference for difference in comparison["differences"] if difference["change"] in {"start", "write", "tokens"}
    ] == []
    assert find_files_with_secret(fast_home, tmp_path) == []


async def test_interrupted_comparison_leaves_no_files(shop_of: ShopFactory, fast_home: Path, tmp_path: Path) -> None:
    books = shop_of("opensearch")
    rack, to = books.rack, books.version
    running = shop.start_comparison(fast_home, tmp_path, to, "--listen", "10m")
    running.wait_for_message("capturing")
    owners = ["opensearch opensearch 750"] * 2
    assert rack.run("h1", _ABILITIES).splitlines() == ["0", *owners], (
        "the sandbox has no network or repository access, and is unreachable"
    )
    running.send_signal(signal.SIGINT)
    assert running.wait(UPGRADE_TIMEOUT_S) == 130
    await wait_for_host_cleanup(rack, books.hosts)

    running = shop.start_comparison(fast_home, tmp_path, to, "--indices", "shop,letters")
    running.wait_for_message("starting")
    running.send_signal(signal.SIGKILL)
    running = shop.start_comparison(fast_home, tmp_path, to, "--indices", "shop,letters", "--json")
    running.wait_for_message("querying")
    rack.run("h1", "sudo rm /etc/opensearch/dull.txt")  # the second start lacks the word list
    assert running.wait(UPGRADE_TIMEOUT_S) == 3
    (finding,) = json.loads((tmp_path / "output").read_text())["differences"]
    assert (sorted(finding["indices"]), "stopwords_path" in finding["new"]) == (["letters", "shop"], True), finding
    await wait_for_host_cleanup(rack, books.hosts)

    running = shop.start_comparison(fast_home, tmp_path, to, "--listen", "10m")
    running.wait_for_message("starting")
    run_blocked_command(fast_home, "check", "books", "--to", TARGETS["opensearch"], "--rehearse")
    rack.run("h1", "sudo rm -f /run/shardlift-rehearsed-opensearch.service")
    assert (running.wait(UPGRADE_TIMEOUT_S), "was stopped" in running.errors.read_text()) == (5, True)
    await wait_for_host_cleanup(rack, books.hosts)


async def test_sandbox_is_deleted_on_timeout_power_loss_or_low_disk_space(
    rack: Rack,
    wording,
) -> None:
    books = open_small_cluster(rack, "opensearch", 1)
    hosts = SshHosts(SshAccess(), config=str(rack.home / "ssh_config"))
    sandbox = UnitSandbox(HostAgent(hosts.get_host("h1")), "opensearch.service", "one", None)
    list_leftovers = (
        f"sudo ls -d {_SANDBOX} /etc/tmpfiles.d/shardlift* 2>/dev/null; pgrep -cf '[E]node.name=sandbox'; true"
    )
    start = partial(sandbox.start, f"opensearch:{books.version}", heap_mib=512, free_mib=600, keeps_data=False)
    gone = f"timeout 120 sudo sh -c 'while test -e {_SANDBOX}; do sleep 1; done'"
    try:
        assert await start(deadline_s=60) is None
        (reply,) = await sandbox.send_requests([Request("GET", "/")], each_s=60)
        assert (reply.body["cluster_name"], _SANDBOX in rack.run("h1", list_leftovers)) == ("sandbox", True)
        rack.run("h1", gone)
        assert rack.run("h1", list_leftovers).split() == ["0"]

        starting = asyncio.create_task(start(deadline_s=600))
        await asyncio.to_thread(rack.run, "h1", f"until sudo test -e {_SANDBOX}/node; do sleep 0.2; done")
        rack.kill("h1")
        starting.cancel()
        rack.boot("h1")
        assert rack.run("h1", list_leftovers).split() == ["0"]

        await hosts.close()
        rack.run("h1", "sudo mount -t tmpfs -o size=1g,mode=755 x /var/lib/shardlift-host")
        hosts = SshHosts(SshAccess(), config=str(rack.home / "ssh_config"))
        sandbox = UnitSandbox(HostAgent(hosts.get_host("h1")), "opensearch.service", "two", None)
        assert await sandbox.start(*start.args, **start.keywords, deadline_s=600) is None
        rack.run("h1", f"sudo fallocate -l 500M {_SANDBOX}/data1/large && {gone}")
        assert rack.run("h1", list_leftovers).split() == ["0"]
        with pytest.raises(DriverError) as error:
            await sandbox.send_requests([Request("GET", "/")], each_s=60)
        assert error.value.message == wording
    finally:
        await hosts.close()


def test_comparison_is_refused_without_permissions_or_disk_space(
    small_books: Callable[[str, int], BooksCluster], fast_home: Path
) -> None:
    books = small_books("opensearch", 1)
    books.request("PUT", "/books").raise_for_status()
    args = ("compare", "books", "--to", "3.4.0", "--json")
    assert "cluster role opensearch --compare" in run_blocked_command(fast_home, *args)
    shop.take_snapshot(books)
    books.rack.run(
        "h1", "sudo mkdir /var/lib/shardlift-host && sudo mount -t tmpfs -o size=1g x /var/lib/shardlift-host"
    )
    assert "the sandbox needs 2.3 GiB more" in run_blocked_command(fast_home, *args, "--on", get_host_address("h1"))
    assert books.rack.run("h1", "sudo ls -A /var/lib/shardlift-host") == ""


def test_comparison_works_on_archive_installation_with_plugin(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Compare Elasticsearch 8.19.0 with 9.2.4 on one of three nodes."""
    books = open_archive_cluster(rack)
    shop.create_sample_indices(books, 500)
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    run_cli_command(
        fast_home, "cluster", "adopt", "books", books.url, "--user", ADMIN[0], "--ca", str(books.ca), "--ssh", "ops@"
    )
    for file in (TARGET_ARCHIVE, f"{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"):
        run_cli_command(fast_home, "image", "add", str(rack.home / "share/archives" / file))
    comparison = shop.run_comparison(fast_home, tmp_path, TARGET, "--on", "h2")
    print(*((difference["title"], difference["new"]) for difference in comparison["differences"]), sep="\n")
    assert (comparison["node"], get_source_snapshots(comparison), comparison["compared"]["made"] > 100) == (
        "h2",
        {"shop": "", "letters": ""},
        True,
    )
    assert [difference for difference in comparison["differences"] if difference["change"] == "start"] == []
