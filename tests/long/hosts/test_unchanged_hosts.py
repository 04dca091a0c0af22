"""Tests that each task leaves a real Elasticsearch host as it was, except for the documented differences."""

import asyncio

from tests.support.real_hosts.default_operator import edit_settings
from tests.support.real_hosts.dependent_services import UNITS, add_dependent_services, list_running_dependents
from tests.support.real_hosts.file_system import list_differences, record_files
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import ELASTICSEARCH_7
from tests.support.real_hosts.rack import BACKUPS
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import REPLACED, fetch_node_versions, fetch_start_times, wait_for_host_cleanup

TARGET = "8.19.0"
_CONFIG, _SECOND_PATH = "/etc/elasticsearch", "/srv/second"
_PREPARE = f"""
sudo sh -e <<'END'
echo MY_SHELF=top >>/etc/default/elasticsearch
echo the >{_CONFIG}/stop.txt
mkdir {_SECOND_PATH}
mount -t tmpfs -o size=500M,uid=elasticsearch tmpfs {_SECOND_PATH}
apt-mark hold elasticsearch
END
"""
_ANALYSIS = {
    "filter": {"own": {"type": "stop", "stopwords_path": "stop.txt"}},
    "analyzer": {"default": {"tokenizer": "standard", "filter": ["own"]}},
}
_DATA = ("/var/lib/elasticsearch/*", f"{_SECOND_PATH}/*", f"{BACKUPS}/*", f"{REPLACED}*")
# What the package and its scripts own, the converted keystore, and the rollback data.
_UPGRADED = (
    *("deb elasticsearch", "/usr/share/elasticsearch/*", "/usr/lib/systemd/system/elasticsearch.service"),
    *(f"{_CONFIG}/{name}" for name in ("jvm.options", "log4j2.properties", "elasticsearch.keystore", "*.example.yml")),
    *(f"{_CONFIG}/.elasticsearch.keystore.initial_md5sum", "/etc/init.d/elasticsearch", "/var/lib/shardlift-kept*"),
)


def _prepare_hosts(books):
    for host in books.hosts:
        books.rack.run(host, _PREPARE)
        paths = f"path.data: [/var/lib/elasticsearch, {_SECOND_PATH}]"
        edit_settings(books.rack, host, "node.attr.shelf: ${MY_SHELF}", paths, remove="path.data")
        edit_settings(books.rack, host, remove="cluster.initial_master_nodes")  # a rejection would remove it
        books.rack.run(host, "sudo systemctl restart --no-block elasticsearch")
        add_dependent_services(books.rack, host, "elasticsearch")
    books.wait_until_ready()
    books.request("PUT", "/words?wait_for_active_shards=all", {"settings": {"analysis": _ANALYSIS}}).raise_for_status()


def test_tasks_leave_the_hosts_as_they_were(rack, fast_home, monkeypatch, subtests):
    books = open_small_cluster(rack, "elasticsearch", 3)
    _prepare_hosts(books)
    before = {host: record_files(rack, host) for host in books.hosts}

    def compare(task, version, *allowed):
        if not allowed:
            asyncio.run(wait_for_host_cleanup(rack, books.hosts, recovered=True))
        changed = [
            f"{host}: {line}"
            for host in books.hosts
            for line in list_differences(before[host], record_files(rack, host), (*_DATA, *allowed))
        ]
        with subtests.test(task):
            assert (fetch_node_versions(books), changed) == ([version] * 3, [])

    with start_operator_session(books, fast_home, monkeypatch) as operator:
        plan = operator.run("restart", "books", "--node", "h2", "--no-rehearse", "--yes", "--watch")
        compare("restart", ELASTICSEARCH_7)
        with subtests.test("plan"):
            assert all(unit in plan for unit in UNITS)

        canary = operator.upgrade_canary(TARGET, "--no-rehearse")
        assert list_running_dependents(rack, canary) == [*UNITS]
        operator.run("task", "reject", "books", "--watch")
        compare("rejection", ELASTICSEARCH_7)

        operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
        compare("upgrade", TARGET, *_UPGRADED, "/var/lib/shardlift-host*")

        operator.run("task", "rollback", "books", "--no-rehearse", "--yes", "--watch")
        compare("rollback", ELASTICSEARCH_7)

        rack.run("h1", f"sudo fallocate -l 490M {_SECOND_PATH}/filler")
        assert "data disks up to 98% full" in operator.wait_for_output("98%", "status", "books")


def test_tool_that_needs_the_units_environment_blocks_the_upgrade(rack, fast_home, monkeypatch):
    books = open_small_cluster(rack, "elasticsearch", 1)
    drop_in = "/etc/systemd/system/elasticsearch.service.d/site.conf"
    rack.run("h1", f"sudo install -D -m 644 /dev/stdin {drop_in}", b"[Service]\nEnvironment=SITE=north\n")
    rack.run("h1", "sudo tee -a /etc/default/elasticsearch && sudo systemctl daemon-reload", b': "${SITE:?}"\n')
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        output = operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch", code=3)
    assert "elasticsearch-keystore, which fails without the unit's environment" in output
    assert "SITE: parameter null or not set" in output
    assert fetch_start_times(books) == started
