"""Tests of rehearsals with real node metadata: OpenSearch 2.19.4 to 3.4.0, and Elasticsearch 7.17 to 8.19.0."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import Rehearsal, SshAccess
from tests.support.cli_process import ShardliftProcess
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address
from tests.support.real_hosts.small_cluster import TARGETS, open_small_cluster
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S

SmallBooks = Callable[[str, int], BooksCluster]
# Field mappings that only the old version accepts, and the new version's error messages.
INCOMPATIBLE_FIELDS = {
    "opensearch": ({"x" * 50_001: {"type": "keyword"}}, ["Name length (50001) exceeds the maximum allowed"]),
    "elasticsearch": ({"sent": {"type": "date", "format": "week_year"}}, ["[inbox/", "week_year"]),
}
_FILES = "sudo find /var/lib/{0}/nodes/0/_state {1} -type f -exec sha256sum {{}} + | sort; sudo ls -A /var/lib/{0}"
# Probes what the engine's user can do in the namespaces of the node and of its rehearsal copy. h2 is another test host.
_ABILITIES = f"""
until copy=$(pgrep -o -u ENGINE -f '[E]node.name=rehearsal'); do sleep 0.1; done
for pid in $(systemctl show -p MainPID --value ENGINE) $copy; do
    sudo nsenter -t $pid -n -m setpriv --reuid ENGINE --regid ENGINE --init-groups bash -c '
        timeout 2 bash -c ": </dev/tcp/{get_host_address("h2")}/22" 2>/dev/null && echo -n "network "
        test -w {BACKUPS}/shelf && echo -n "repository "
        find /var/lib/ENGINE -name translog.ckp 2>/dev/null | grep -q . && echo -n "shards "
        echo looked'
done
"""
_SECOND_PATH = """
set -e
sudo install -d -o elasticsearch /var/lib/second
sudo sed -i '/^path.data/c path.data: [/var/lib/elasticsearch, /var/lib/second]' /etc/elasticsearch/elasticsearch.yml
sudo systemctl restart elasticsearch
sudo -u elasticsearch touch /var/lib/second/nodes/0/notes.txt
"""
_OWN_TEMPORARY_DIRECTORY = """
set -e
sudo install -d -o elasticsearch /usr/share/elasticsearch/tmp
sudo sed -i 's,^ES_TMPDIR=.*,ES_TMPDIR=/usr/share/elasticsearch/tmp,' /etc/default/elasticsearch
sudo systemctl restart elasticsearch
"""
_READ_ONLY_USR = """
sudo mkdir -p /etc/systemd/system/elasticsearch.service.d
printf '[Service]\\nProtectSystem=true\\n' | sudo tee /etc/systemd/system/elasticsearch.service.d/usr.conf
sudo systemctl daemon-reload
"""


def run_rehearsal(books: BooksCluster, home: Path) -> list[dict[str, str]]:
    """Run a check with a rehearsal, and return its findings, excluding notices of file changes."""
    output, errors = home / "output", home / "errors"
    for file in (output, errors):
        file.unlink(missing_ok=True)
    args = ("check", "books", "--to", TARGETS[books.engine], "--rehearse", "--json")
    assert ShardliftProcess(home, *args, output=output, errors=errors).wait(UPGRADE_TIMEOUT_S) in {0, 3}, (
        errors.read_text()
    )
    findings = [finding for finding in json.loads(output.read_text())["findings"] if finding["rule"] == "target_starts"]
    print(*findings, sep="\n")
    return [finding for finding in findings if "will change" not in finding["reason"]]


def add_incompatible_index(books: BooksCluster) -> None:
    body = {
        "settings": {"auto_expand_replicas": "0-1"},
        "mappings": {"properties": INCOMPATIBLE_FIELDS[books.engine][0]},
    }
    books.request("PUT", "/inbox", body).raise_for_status()
    books.request("GET", "/_cluster/health?wait_for_status=green&wait_for_events=languid").raise_for_status()


def fetch_last_rehearsal_time(books: BooksCluster) -> str:
    """Return the timestamp of the last successful rehearsal."""
    return books.rack.run("h1", f"stat -c %y /run/shardlift-rehearsed-{books.engine}.service")


def fetch_engine_pids(books: BooksCluster) -> list[str]:
    return [books.rack.run(name, f"systemctl show -p MainPID {books.engine}") for name in books.hosts]


@pytest.mark.parametrize("engine", INCOMPATIBLE_FIELDS)
def test_rehearsal_detects_incompatible_metadata_without_side_effects(
    small_books: SmallBooks, fast_home: Path, engine: str, wording
) -> None:
    books = small_books(engine, 1)
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    books.request("PUT", "/_snapshot/shelf", {"type": "fs", "settings": {"location": "shelf"}}).raise_for_status()
    books.request("PUT", "/_snapshot/shelf/good?wait_for_completion=true").raise_for_status()
    add_incompatible_index(books)
    files, running = _FILES.format(engine, BACKUPS), fetch_engine_pids(books)
    before = books.rack.run("h1", files)
    (finding,) = run_rehearsal(books, fast_home)
    assert finding["severity"] == "block", finding
    assert finding["reason"] == wording
    assert all(phrase in finding["evidence"] for phrase in INCOMPATIBLE_FIELDS[engine][1]), finding
    assert books.rack.run("h1", files) == before

    books.request("DELETE", "/inbox").raise_for_status()
    before = books.rack.run("h1", files)
    with ThreadPoolExecutor() as threads:
        abilities = threads.submit(
            books.rack.run, "h1", "timeout 500 sh", _ABILITIES.replace("ENGINE", engine).encode()
        )
        assert run_rehearsal(books, fast_home) == []
    assert abilities.result().splitlines() == ["network repository shards looked", "looked"]
    assert books.rack.run("h1", files) == before
    assert fetch_engine_pids(books) == running

    first = fetch_last_rehearsal_time(books)
    assert (run_rehearsal(books, fast_home), fetch_last_rehearsal_time(books)) == ([], first), (
        "an unchanged host is not rehearsed again"
    )


@asynccontextmanager
async def prepare_rehearsal(books: BooksCluster) -> AsyncIterator[Callable[[], Awaitable[Rehearsal]]]:
    """Yield a function that rehearses the target version once on the first node."""
    hosts = SshHosts(SshAccess(), config=str(books.rack.home / "ssh_config"))
    agent, release = HostAgent(hosts.get_host("h1")), TARGETS[books.engine].split(":")
    try:
        await agent.stage_package(*release)
        yield lambda: agent.rehearse_start(f"{books.engine}.service", *release, {})
    finally:
        await hosts.close()


async def test_rehearsal_detects_stray_file_in_second_data_path(rack: Rack) -> None:
    """Elasticsearch 8 moves the contents of nodes/0, and fails on unknown files."""
    books = open_small_cluster(rack, "elasticsearch", 1)
    rack.run("h1", _SECOND_PATH)
    async with prepare_rehearsal(books) as start:
        ended = await start()
    assert (ended.starts, "/var/lib/second/nodes/0/notes.txt" in ended.cause) == (False, True), ended
    assert rack.run("h1", "sudo ls -A /var/lib/second").split() == ["nodes"]


async def test_rehearsal_of_master_node_needs_no_quorum(rack: Rack) -> None:
    """Creating an index invalidates the cached result of a successful rehearsal."""
    books = open_small_cluster(rack, "elasticsearch", 3)
    running = fetch_engine_pids(books)
    async with prepare_rehearsal(books) as start:
        good = await start()
        assert (good.starts, good.has_metadata, good.start_limit_s, bool(good.start_s)) == (True, True, 900, True), good
        add_incompatible_index(books)
        bad = await start()
    assert (bad.starts, [word in bad.cause for word in INCOMPATIBLE_FIELDS[books.engine][1]]) == (
        False,
        [True, True],
    ), bad
    assert fetch_engine_pids(books) == running


async def test_rehearsal_supports_temp_dir_inside_installation(rack: Rack) -> None:
    """Elastic recommends this temporary directory if /tmp is mounted noexec."""
    books = open_small_cluster(rack, "elasticsearch", 1)
    rack.run("h1", _OWN_TEMPORARY_DIRECTORY)
    async with prepare_rehearsal(books) as start:
        good = await start()
        rack.run("h1", _READ_ONLY_USR)
        bad = await start()
    assert good.starts, good
    assert (bad.starts, "ReadWritePaths=/usr/share/elasticsearch/tmp" in bad.cause) == (False, True), bad
