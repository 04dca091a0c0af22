"""Tests of version comparisons on real hosts: OpenSearch 2.19.4 with 3.4.0, and Elasticsearch 7.17 with 8.19.0."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from shardlift.engine.roles import role_of
from shardlift.errors import DriverError
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.hosts.ssh.sandbox import UnitSandbox
from shardlift.model import EngineKind, SshLogin
from shardlift.model.comparison import Request
from tests.support.engine.secured import ADMIN
from tests.support.engine.server import probed
from tests.support.quick_start import command
from tests.support.real_hosts import shop, zoo
from tests.support.real_hosts.archives import TARGET, TARGET_ARCHIVE, open_archive_books
from tests.support.real_hosts.books import Books
from tests.support.real_hosts.comparison_results import sources, with_secret
from tests.support.real_hosts.packages import ELASTICSEARCH_PLUGIN
from tests.support.real_hosts.rack import BACKUPS, Rack, address
from tests.support.real_hosts.shop import SECRET
from tests.support.real_hosts.small import TARGETS, open_small_books
from tests.support.real_hosts.upgrades import UPGRADE_S, adopt, log_in, nothing_left, refused

Shop = Callable[[str], Books]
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
        *(("fails", words) for words in ("_id field", "[interval]", "[_term]", "[common]", "[type]")),
        ("fails", "[strictDateOptionalTime]"),
        ("warning", "from and to"),
        ("warning", "[force_source]"),
        ("total", "terminate_after"),
    ],
}
OWN = f"""\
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
    timeout 2 bash -c ": </dev/tcp/{address("h2")}/22" 2>/dev/null && echo network
    test -w {BACKUPS} && echo repository
    test -e /etc/opensearch/opensearch.yml && grep -c security /etc/opensearch/opensearch.yml'
timeout 2 bash -c ': </dev/tcp/127.0.0.1/19200' 2>/dev/null && echo reached
sudo stat -c '%U %G %a' /var/lib/opensearch {_SANDBOX}/data1
"""


@pytest.fixture
def shop_of(rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Shop:
    """A factory for an adopted single-node cluster with test data. Its account has only the printed role."""

    def adopted(engine: str) -> Books:
        books = open_small_books(rack, engine, 1, role_of(EngineKind(engine), samples=True))
        shop.fill(books)
        books.call("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        log_in(books, monkeypatch)
        adopt(books, fast_home)
        return books

    return adopted


def missed(found: dict[str, Any], engine: str) -> list[tuple[str, str]]:
    made = [one for one in found["differences"] if "made" in one["queries"]]
    print(
        *(f"{one['change']}: {one['title']}: {one['old']} -> {one['new']} {one['queries']}" for one in made), sep="\n"
    )
    said = [(one["change"], f"{one['title']} {one['new']} {one['remedy']}") for one in made]
    return [
        (change, words) for change, words in DIFFERENCES[engine] if not any(change == a and words in b for a, b in said)
    ]


@pytest.mark.parametrize("engine", DIFFERENCES)
async def test_each_difference_is_found_in_a_sample_and_in_a_snapshot(
    shop_of: Shop, fast_home: Path, tmp_path: Path, engine: str
) -> None:
    books, to, report = shop_of(engine), TARGETS[engine], tmp_path / "report.html"
    (tmp_path / "own.txt").write_text(OWN)
    options = ("--queries", str(tmp_path / "own.txt"), "--report", str(report))
    assert "Not compared" in refused(fast_home, "check", "books", "--to", to)
    async with probed([books.url], books.ca):
        found = await asyncio.to_thread(shop.compare, fast_home, tmp_path, to, *options)
        assert (missed(found, engine), sources(found)) == ([], {"books": "", "letters": "", "shop": ""})
        assert [one["lines"] for one in found["differences"] if "file" in one["queries"] and one["breaks"]] == [[1]]
        assert found["compared"]["file"] == 4
        assert with_secret(fast_home, tmp_path) == ["own.txt"]

        await asyncio.to_thread(shop.take_snapshot, books)
        before = books.rack.run("h1", _REPOSITORY)
        found = await asyncio.to_thread(shop.compare, fast_home, tmp_path, to, *options, "--show-values")
    assert (missed(found, engine), set(sources(found).values()), found["notes"]) == ([], {"nightly"}, [])
    assert books.rack.run("h1", _REPOSITORY) == before
    assert with_secret(fast_home, tmp_path) == ["output", "own.txt", "report.html"]
    assert SECRET not in books.rack.run("h1", "sudo journalctl --no-pager")
    await nothing_left(books.rack, books.hosts)
    assert "different results" in refused(fast_home, "check", "books", "--to", to)


@pytest.mark.parametrize("engine", DIFFERENCES)
async def test_the_same_release_and_a_patch_give_no_finding(
    shop_of: Shop, fast_home: Path, tmp_path: Path, engine: str
) -> None:
    """The snapshot of the last two runs has deleted documents, which a merge would drop."""
    books = shop_of(engine)
    shop.offer_patch(books)
    (tmp_path / "own.txt").write_text(OWN)
    targets = [books.version, *[shop.PATCH] * (engine == "opensearch")]
    async with probed([books.url], books.ca):
        for run in range(3):
            for to in targets:
                options = (to, "--queries", str(tmp_path / "own.txt"))
                found = await asyncio.to_thread(shop.compare, fast_home, tmp_path, *options)
                print(to, found["compared"], sources(found))
                assert (found["differences"], found["compared"]["made"] > 100) == ([], True)
            if not run:
                await asyncio.to_thread(shop.delete_some, books)
                await asyncio.to_thread(shop.take_snapshot, books)


@pytest.mark.parametrize("engine", DIFFERENCES)
def test_unusual_indices_are_compared_without_a_false_alarm(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    books = open_small_books(rack, engine, 1, role_of(EngineKind(engine), samples=True))
    zoo.fill(books)
    log_in(books, monkeypatch)
    adopt(books, fast_home)
    usable = {*zoo.KINDS, *[zoo.STREAM] * (engine == "opensearch")} - {"shut", ".dashboards"}
    (tmp_path / "own.txt").write_text(
        'GET long/_search\n{"size": 1, "sort": ["_doc"]}\n' * 9 + "GET long/_search?size=60"
    )
    found = shop.compare(fast_home, tmp_path, books.version, "--queries", str(tmp_path / "own.txt"))
    assert (found["compared"]["file"], found["queries_left_out"]) == (10, []), "their answers have megabytes"
    assert (found["differences"], found["notes"], sources(found)) == ([], [], dict.fromkeys(usable - {"bare"}, ""))
    shop.take_snapshot(books)
    found = shop.compare(fast_home, tmp_path, TARGETS[engine])
    assert (found["notes"], sources(found)) == ([], dict.fromkeys(usable, "nightly"))
    assert [one for one in found["differences"] if one["change"] in {"start", "write", "tokens"}] == []
    assert with_secret(fast_home, tmp_path) == []


async def test_a_comparison_ends_at_any_time_and_leaves_nothing(shop_of: Shop, fast_home: Path, tmp_path: Path) -> None:
    books = shop_of("opensearch")
    rack, to = books.rack, books.version
    running = shop.begin(fast_home, tmp_path, to, "--listen", "10m")
    running.says("capturing")
    owners = ["opensearch opensearch 750"] * 2
    assert rack.run("h1", _ABILITIES).splitlines() == ["0", *owners], "no network, repository, or way in"
    running.send_signal(signal.SIGINT)
    assert running.wait(UPGRADE_S) == 130
    await nothing_left(rack, books.hosts)

    running = shop.begin(fast_home, tmp_path, to, "--indices", "shop,letters")
    running.says("starting")
    running.send_signal(signal.SIGKILL)
    running = shop.begin(fast_home, tmp_path, to, "--indices", "shop,letters", "--json")
    running.says("querying")
    rack.run("h1", "sudo rm /etc/opensearch/dull.txt")  # the second start lacks the word list
    assert running.wait(UPGRADE_S) == 3
    (finding,) = json.loads((tmp_path / "output").read_text())["differences"]
    assert (sorted(finding["indices"]), "stopwords_path" in finding["new"]) == (["letters", "shop"], True), finding
    await nothing_left(rack, books.hosts)

    running = shop.begin(fast_home, tmp_path, to, "--listen", "10m")
    running.says("starting")
    refused(fast_home, "check", "books", "--to", TARGETS["opensearch"], "--rehearse")
    rack.run("h1", "sudo rm -f /run/shardlift-rehearsed-opensearch.service")
    assert (running.wait(UPGRADE_S), "was stopped" in running.errors.read_text()) == (5, True)
    await nothing_left(rack, books.hosts)


async def test_the_host_deletes_the_data_after_its_deadline_after_a_power_cut_and_before_its_disk_is_full(
    rack: Rack,
) -> None:
    books = open_small_books(rack, "opensearch", 1)
    hosts = SshHosts(SshLogin(), config=str(rack.home / "ssh_config"))
    sandbox = UnitSandbox(HostAgent(hosts.host("h1")), "opensearch.service", "one", None)
    left = f"sudo ls -d {_SANDBOX} /etc/tmpfiles.d/shardlift* 2>/dev/null; pgrep -cf '[E]node.name=sandbox'; true"
    start = partial(sandbox.start, f"opensearch:{books.version}", heap_mib=512, free_mib=600, keeps_data=False)
    gone = f"timeout 120 sudo sh -c 'while test -e {_SANDBOX}; do sleep 1; done'"
    try:
        assert await start(deadline_s=60) is None
        (reply,) = await sandbox.ask([Request("GET", "/")], each_s=60)
        assert (reply.body["cluster_name"], _SANDBOX in rack.run("h1", left)) == ("sandbox", True)
        rack.run("h1", gone)
        assert rack.run("h1", left).split() == ["0"]

        starting = asyncio.create_task(start(deadline_s=600))
        await asyncio.to_thread(rack.run, "h1", f"until sudo test -e {_SANDBOX}/node; do sleep 0.2; done")
        rack.kill("h1")
        starting.cancel()
        rack.boot("h1")
        assert rack.run("h1", left).split() == ["0"]

        await hosts.close()
        rack.run("h1", "sudo mount -t tmpfs -o size=1g,mode=755 x /var/lib/shardlift-host")
        hosts = SshHosts(SshLogin(), config=str(rack.home / "ssh_config"))
        sandbox = UnitSandbox(HostAgent(hosts.host("h1")), "opensearch.service", "two", None)
        assert await sandbox.start(*start.args, **start.keywords, deadline_s=600) is None
        rack.run("h1", f"sudo fallocate -l 500M {_SANDBOX}/data1/large && {gone}")
        assert rack.run("h1", left).split() == ["0"]
        with pytest.raises(DriverError, match="its disk ran out of space"):
            await sandbox.ask([Request("GET", "/")], each_s=60)
    finally:
        await hosts.close()


def test_what_cannot_work_is_refused_before_anything_starts(
    small_books: Callable[[str, int], Books], fast_home: Path
) -> None:
    books = small_books("opensearch", 1)
    books.call("PUT", "/books").raise_for_status()
    words = ("compare", "books", "--to", "3.4.0", "--json")
    assert "cluster role opensearch --compare" in refused(fast_home, *words)
    shop.take_snapshot(books)
    books.rack.run(
        "h1", "sudo mkdir /var/lib/shardlift-host && sudo mount -t tmpfs -o size=1g x /var/lib/shardlift-host"
    )
    assert "the sandbox needs 2.3 GiB more" in refused(fast_home, *words, "--on", address("h1"))
    assert books.rack.run("h1", "sudo ls -A /var/lib/shardlift-host") == ""


def test_a_node_from_an_archive_is_compared_with_its_own_plugin(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Compare Elasticsearch 8.19.0 with 9.2.4 on one of three nodes."""
    books = open_archive_books(rack)
    shop.fill(books, 500)
    log_in(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    command(
        fast_home, "cluster", "adopt", "books", books.url, "--user", ADMIN[0], "--ca", str(books.ca), "--ssh", "ops@"
    )
    for file in (TARGET_ARCHIVE, f"{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"):
        command(fast_home, "image", "add", str(rack.home / "share/archives" / file))
    found = shop.compare(fast_home, tmp_path, TARGET, "--on", "h2")
    print(*((one["title"], one["new"]) for one in found["differences"]), sep="\n")
    assert (found["node"], sources(found), found["compared"]["made"] > 100) == ("h2", {"shop": "", "letters": ""}, True)
    assert [one for one in found["differences"] if one["change"] == "start"] == []
