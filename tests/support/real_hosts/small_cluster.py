"""The `books` cluster with one to three nodes of OpenSearch 2.19.4 or Elasticsearch 7.17, installed with apt.

Each node is master-eligible, holds data, and can store snapshots in /srv/backups. The hosts' repositories also offer
the release in `TARGETS`. The first run installs a cluster and saves its disks. Later runs only boot copies of them.
"""

import json
import shutil
import sys
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.real_hosts import archives, base, books, package_files, package_scripts, packages
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address

VERSIONS = {"opensearch": books.VERSION, "elasticsearch": packages.ELASTICSEARCH_7}
TARGETS = {"opensearch": "opensearch:3.4.0", "elasticsearch": "elasticsearch:8.19.0"}
_BOOTSTRAP_SETTING = {
    "opensearch": "cluster.initial_cluster_manager_nodes",
    "elasticsearch": "cluster.initial_master_nodes",
}
_INSTALL_ELASTICSEARCH = f"""
set -e
printf 'deb [trusted=yes] file:/srv/share/%s ./\\n' repo-elastic-7 repo-elastic |
    sudo tee /etc/apt/sources.list.d/elastic.list
sudo apt-get -qq update
sudo apt-get -qqy install elasticsearch={packages.ELASTICSEARCH_7} >/dev/null
sudo tar -x --no-same-owner -C /etc/elasticsearch
sudo rm /etc/elasticsearch/elasticsearch.service
sudo chown -R root:elasticsearch /etc/elasticsearch
sudo chmod -R u=rwX,g=rwX,o= /etc/elasticsearch
sudo chmod g-w+s /etc/elasticsearch
sudo systemctl enable -q --now --no-block elasticsearch
"""


def open_small_cluster(rack: Rack, engine: str, count: int, role: Mapping[str, object] | None = None) -> BooksCluster:
    """Return a cluster on the rack's first `count` hosts, reset to its initial state.

    This process must be on the hosts' network. `role` replaces the upgrade role of Shardlift's account. /srv/backups
    and the other hosts are wiped.
    """
    modules = (base, package_files, package_scripts, packages, books, archives, sys.modules[__name__])
    name = f"{engine}-{count}-{datetime.now(UTC):%Y-%m}"  # the certificates are valid for 90 days
    cluster = BooksCluster(rack, Path(), engine, VERSIONS[engine], hosts=HOSTS[:count])
    saved = base.build_cached_dir(
        name, [Path(str(module.__file__)) for module in modules], partial(_populate_cache, cluster)
    )
    cluster = replace(cluster, saved=saved)
    cluster.boot(saved=True, others=True)
    for entry in (rack.home / "backups").iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    role = role or build_role(EngineKind(engine), upgrades=True)
    for host in cluster.hosts if engine == "elasticsearch" else ():
        rack.run(host, "sudo tee /etc/elasticsearch/roles.yml", json.dumps({"shardlift": role}).encode())
    cluster.wait_until_ready()
    if engine == "opensearch":
        cluster.request("PUT", "/_plugins/_security/api/roles/shardlift", role).raise_for_status()
    return cluster


def _populate_cache(cluster: BooksCluster, directory: Path) -> None:
    extra_settings = {
        "discovery.seed_hosts": [get_host_address(name) for name in cluster.hosts],
        _BOOTSTRAP_SETTING[cluster.engine]: list(cluster.hosts),
        "path.repo": [BACKUPS],
    }
    install = (
        books.install_opensearch_node
        if cluster.engine == "opensearch"
        else partial(archives.install_with_script, _INSTALL_ELASTICSEARCH)
    )
    books.build_cluster_disks(replace(cluster, saved=directory), partial(install, more=extra_settings))
