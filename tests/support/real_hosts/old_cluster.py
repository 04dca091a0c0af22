"""A five-year-old cluster: three Elasticsearch 7.10 nodes from deb packages, with aged settings, templates and indices.

The minimal engines force two substitutions. They have no synonym filter, so an analyzer reads stop words from a file.
Version 7.10 knows no secure setting but the seed, so the operator's keystore entry is a seed.
"""

import json
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx

from tests.support import conda
from tests.support.engine.unsecured import unpack_unsecured_engine
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import build_dir_once
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address

NAME = "prod"
VERSIONS = ("7.10.2", "7.17.29", "8.19.21", "9.5.3")
URL = f"http://{get_host_address(HOSTS[0])}:9200"
REPOSITORY = "backups"
CLOSED_INDEX = "archive-2020"
KIBANA_INDEX = ".kibana_1"
WRITE_ALIAS = "orders"
DOCUMENTS = {
    str(number): {"day": f"2021-01-{number + 1:02}", "title": f"the book {number}", "pages": number}
    for number in range(20)
}
KEYSTORE_SEED = "chosen-by-the-operator"

_MIGRATED_KIBANA_INDEX = ".reindexed-v9-kibana_1"
_PACKAGES = "repo-elastic-old-cluster"
_JAVA_11 = "java-11"
_REQUEST_TIMEOUT_S = 600
_CONFIG = "/etc/elasticsearch"
_INSTALL = f"""
set -e
echo 'deb [trusted=yes] file:/srv/share/{_PACKAGES} ./' | sudo tee /etc/apt/sources.list.d/local.list
sudo apt-get -qq update
sudo apt-get -qqy install elasticsearch={{version}} </dev/null
sudo tee {_CONFIG}/jvm.options.d/quick.options <<END
-XX:TieredStopAtLevel=1
-XX:-AlwaysPreTouch
END
sudo install -d -g elasticsearch -m 2750 {_CONFIG}/analysis
printf 'the\\nof\\n' | sudo tee {_CONFIG}/analysis/stopwords.txt
"""
_CUSTOMIZE = f"""
set -e
sudo apt-mark hold elasticsearch
sudo tee {_CONFIG}/elasticsearch.yml
sudo sed -i -E 's/^(-Xm[sx]).*/\\1512m/; s/^8-13:(-XX:.*(ConcMarkSweep|CMS))/\\1/' {_CONFIG}/jvm.options
echo JAVA_HOME=/srv/share/{_JAVA_11}/lib/jvm | sudo tee -a /etc/default/elasticsearch
printf '[Service]\\nLimitMEMLOCK=infinity\\nRestart=on-failure\\n' |
    sudo install -D -m 644 /dev/stdin /etc/systemd/system/elasticsearch.service.d/override.conf
printf '\\nlogger.discovery.name = org.elasticsearch.discovery\\nlogger.discovery.level = warn\\n' |
    sudo tee -a {_CONFIG}/log4j2.properties
echo {KEYSTORE_SEED} | sudo /usr/share/elasticsearch/bin/elasticsearch-keystore add --stdin --force keystore.seed
"""
_START = "sudo systemctl daemon-reload && sudo systemctl enable -q --now elasticsearch"
_COMMON_SETTINGS = f"""\
node.name: {{host}}
network.host: {{address}}
path.data: /var/lib/elasticsearch
path.logs: /var/log/elasticsearch
path.repo: [{BACKUPS}]
"""
_OLD_SETTINGS = f"""\
cluster.name: {NAME}
discovery.seed_hosts: [{", ".join(map(get_host_address, HOSTS))}]
cluster.initial_master_nodes: [{", ".join(HOSTS)}]
node.master: true
node.data: true
gateway.expected_nodes: 3
gateway.recover_after_nodes: 2
"""
_SPARE_SETTINGS = "cluster.name: restored\ndiscovery.type: single-node\nxpack.security.enabled: false\n"
_TRANSIENT_SETTINGS = {
    "indices.recovery.max_bytes_per_sec": "80mb",
    "cluster.routing.allocation.node_concurrent_recoveries": 4,
}
_ANALYSIS = {
    "filter": {"common_words": {"type": "stop", "stopwords_path": "analysis/stopwords.txt"}},
    "analyzer": {"titles": {"tokenizer": "standard", "filter": ["lowercase", "common_words"]}},
}
# Each template has a mapping for `pages` that dynamic mapping would not choose.
TEMPLATES = {
    "logs": {
        "index_patterns": ["logs-*"],
        "mappings": {"properties": {"day": {"type": "date"}, "pages": {"type": "short"}}},
    },
    "invoices": {
        "index_patterns": ["invoices-*"],
        "mappings": {"properties": {"day": {"type": "date", "format": "dateOptionalTime"}, "pages": {"type": "short"}}},
    },
    "orders": {
        "index_patterns": ["orders-*"],
        "settings": {"analysis": _ANALYSIS},
        "mappings": {"properties": {"title": {"type": "text", "analyzer": "titles"}, "pages": {"type": "short"}}},
    },
}
_INDICES = {
    **{f"logs-2021.01.{day:02}": {} for day in range(1, 8)},
    "invoices-2020.12": {},
    "invoices-2021.01": {},
    "products": {"settings": {"number_of_shards": 2}},
    "customers": {},
    "scratch": {"settings": {"number_of_replicas": 0}},
    CLOSED_INDEX: {},
    KIBANA_INDEX: {"aliases": {".kibana": {}}, "settings": {"auto_expand_replicas": "0-1"}},
    "orders-000001": {"aliases": {WRITE_ALIAS: {"is_write_index": True}}},
}
INDICES = (*_INDICES, "orders-000002")


def build_old_cluster_packages() -> None:
    """Build the apt repository, and fetch Java 11. Call this before joining the hosts' network."""
    references = [f"elasticsearch:{version}" for version in VERSIONS]
    share = packages.get_share_dir()
    build_dir_once(share / _PACKAGES, partial(packages._build_apt_repository, references=references, fill=_unpack))
    build_dir_once(share / _JAVA_11, partial(conda.install_package, "openjdk=11", dependencies=False))


def _unpack(reference: str, root: Path) -> Path:
    """Keep each release's JVM outside its package, which then installs much faster."""
    home = unpack_unsecured_engine(reference, root)
    jvm = f"jdk-{home.name}"
    shutil.move(home / "jdk", root.parent / jvm)
    (home / "jdk").symlink_to(f"/srv/share/{_PACKAGES}/{jvm}")
    return home


def open_client(host: str = HOSTS[0]) -> httpx.Client:
    return httpx.Client(base_url=f"http://{get_host_address(host)}:9200", timeout=_REQUEST_TIMEOUT_S)


def create_old_cluster(rack: Rack) -> None:
    """Install the cluster on new hosts, and fill it. Each index of `INDICES` holds `DOCUMENTS`."""
    BooksCluster(rack, rack.home).boot(saved=False)
    shutil.rmtree(rack.home / "backups" / NAME, ignore_errors=True)
    with ThreadPoolExecutor() as threads:
        list(threads.map(partial(_start_old_node, rack), HOSTS))
    with open_client() as client:
        _wait_until_green(client, len(HOSTS))
        _fill_cluster(client)
        _wait_until_green(client, len(HOSTS))


def _start_old_node(rack: Rack, host: str) -> None:
    rack.run(host, _INSTALL.format(version=VERSIONS[0]))
    rack.run(host, _CUSTOMIZE, (_format_common_settings(host) + _OLD_SETTINGS).encode())
    rack.run(host, _START)


def _format_common_settings(host: str) -> str:
    return _COMMON_SETTINGS.format(host=host, address=get_host_address(host))


def _wait_until_green(client: httpx.Client, nodes: int) -> None:
    timeout = f"{_REQUEST_TIMEOUT_S}s"
    wait = {"wait_for_status": "green", "wait_for_nodes": nodes, "timeout": timeout, "master_timeout": timeout}
    client.get("/_cluster/health", params=wait).raise_for_status()


def _fill_cluster(client: httpx.Client) -> None:
    client.put("/_cluster/settings", json={"transient": _TRANSIENT_SETTINGS}).raise_for_status()
    _register_repository(client)
    for name, template in TEMPLATES.items():
        client.put(f"/_template/{name}", json=template).raise_for_status()
    for name, definition in _INDICES.items():
        client.put(f"/{name}", json=definition).raise_for_status()
    client.post(f"/{WRITE_ALIAS}/_rollover").raise_for_status()
    _write_documents(client, *INDICES)
    _wait_until_green(client, len(HOSTS))
    client.post(f"/{CLOSED_INDEX}/_close").raise_for_status()


def _write_documents(client: httpx.Client, *indices: str) -> None:
    lines = "".join(
        f"{json.dumps({'index': {'_index': name, '_id': key}})}\n{json.dumps(document)}\n"
        for name in indices
        for key, document in DOCUMENTS.items()
    )
    response = client.post("/_bulk?refresh", content=lines, headers={"content-type": "application/x-ndjson"})
    assert not response.json()["errors"], response.text


def _register_repository(client: httpx.Client, *, readonly: bool = False) -> None:
    repository = {"type": "fs", "settings": {"location": f"{BACKUPS}/{NAME}", "readonly": readonly}}
    client.put(f"/_snapshot/{REPOSITORY}", json=repository).raise_for_status()


@contextmanager
def run_upgrade_assistant() -> Iterator[threading.Event]:
    """Imitate Kibana's Upgrade Assistant, which migrates Kibana's index once all nodes run version 8.

    The event is set after the migration.
    """
    has_migrated, is_stopped = threading.Event(), threading.Event()

    def migrate_when_possible() -> None:
        with open_client() as client:
            while not is_stopped.wait(1):
                if _fetch_versions(client) == [VERSIONS[2]] * len(HOSTS):
                    _migrate_kibana_index(client)
                    has_migrated.set()
                    return

    with ThreadPoolExecutor() as threads:
        assistant = threads.submit(migrate_when_possible)
        try:
            yield has_migrated
        finally:
            is_stopped.set()
        assistant.result()


def _fetch_versions(client: httpx.Client) -> list[str]:
    with suppress(httpx.HTTPError):
        return client.get("/_cat/nodes?h=version", timeout=5).raise_for_status().text.split()
    return []


def _migrate_kibana_index(client: httpx.Client) -> None:
    client.put(f"/{_MIGRATED_KIBANA_INDEX}", json={"settings": _INDICES[KIBANA_INDEX]["settings"]}).raise_for_status()
    _write_documents(client, _MIGRATED_KIBANA_INDEX)
    aliases = {"index": _MIGRATED_KIBANA_INDEX, "aliases": [".kibana", KIBANA_INDEX]}
    actions = [{"add": aliases}, {"remove_index": {"index": KIBANA_INDEX}}]
    client.post("/_aliases", json={"actions": actions}).raise_for_status()


def replace_with_empty_node(rack: Rack, version: str) -> None:
    """Erase all hosts, and start one new node of version 7.17 or later that can read the cluster's repository."""
    host = HOSTS[0]
    BooksCluster(rack, rack.home, hosts=(host,)).boot(saved=False)
    # The package generates no security configuration if it finds these settings.
    settings = _format_common_settings(host) + _SPARE_SETTINGS
    rack.run(host, f"sudo install -D -m 644 /dev/stdin {_CONFIG}/elasticsearch.yml", settings.encode())
    rack.run(host, "echo force-confold | sudo tee /etc/dpkg/dpkg.cfg.d/keep")
    rack.run(host, _INSTALL.format(version=version))
    rack.run(host, f"sudo tee {_CONFIG}/jvm.options.d/heap.options", b"-Xms512m\n-Xmx512m\n")
    rack.run(host, _START)
    with open_client(host) as client:
        _wait_until_green(client, 1)
        _register_repository(client, readonly=True)
