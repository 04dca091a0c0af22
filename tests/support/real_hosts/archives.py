"""The `books` cluster on Elasticsearch 8.19, installed from archives or packages, with TLS, passwords and roles.

Archive installations use the layout that docs/hosts.md requires: /opt/elasticsearch is a link to the version's
directory. The cluster has a plugin that the archives and packages do not include.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from shardlift.engine import roles
from shardlift.model import EngineKind
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT, hash_with_bcrypt
from tests.support.real_hosts import base, books, packages
from tests.support.real_hosts.books import HOSTS, BooksCluster, build_cluster_disks, provision_cluster
from tests.support.real_hosts.packages import ELASTICSEARCH_PLUGIN as PLUGIN
from tests.support.real_hosts.rack import Rack, get_host_address

VERSION, TARGET = "8.19.0", "9.2.4"
_ARCHIVE, TARGET_ARCHIVE = (packages.format_archive_name("elasticsearch", version) for version in (VERSION, TARGET))
_SETTINGS = {
    "cluster.name": "books",
    "discovery.seed_hosts": [get_host_address(name) for name in HOSTS],
    "cluster.initial_master_nodes": list(HOSTS),
    "path.data": "/var/lib/elasticsearch",
    "path.logs": "/var/log/elasticsearch",
    "xpack.security.enabled": True,
    **{
        f"xpack.security.{layer}.ssl.{key}": value
        for layer in ("transport", "http")
        for key, value in {
            "enabled": True,
            "certificate": "certs/node.pem",
            "key": "certs/node.key",
            "certificate_authorities": "certs/ca.pem",
        }.items()
    },
}
_UNIT = """\
[Unit]
Description=Elasticsearch from an archive
After=network-online.target

[Service]
User=elasticsearch
Group=elasticsearch
Environment=ES_PATH_CONF=/etc/elasticsearch ES_JAVA_HOME=/srv/share/jdk
WorkingDirectory=/var/lib/elasticsearch
ExecStart=/opt/elasticsearch/bin/elasticsearch
LimitNOFILE=65535
SuccessExitStatus=143

[Install]
WantedBy=multi-user.target
"""
_PLUGIN = f"""
sudo python3 -m zipfile -e /srv/share/archives/{PLUGIN}-{VERSION}.zip HOME/plugins/{PLUGIN}
"""
_PACKAGE_PLUGIN = _PLUGIN.replace("HOME", "/usr/share/elasticsearch")
_INSTALL = f"""
set -e
sudo useradd --system --user-group --no-create-home --shell /usr/sbin/nologin elasticsearch
sudo tar -xzf /srv/share/archives/{_ARCHIVE} -C /opt --no-same-owner
sudo ln -s elasticsearch-{VERSION} /opt/elasticsearch
{_PLUGIN.replace("HOME", "/opt/elasticsearch")}
sudo install -d -o elasticsearch -g elasticsearch -m 750 /var/lib/elasticsearch /var/log/elasticsearch \\
    /opt/elasticsearch/logs
sudo cp -r /opt/elasticsearch/config /etc/elasticsearch
sudo tar -x -C /etc/elasticsearch
sudo mv /etc/elasticsearch/elasticsearch.service /etc/systemd/system/
sudo chown -R elasticsearch: /etc/elasticsearch; sudo chmod -R go= /etc/elasticsearch
sudo systemctl enable -q --now --no-block elasticsearch
"""
# The common layout: there is no link, and all of the node's files are in the engine directory, which the engine's user
# owns.
_INSTALL_SELF_CONTAINED = f"""
set -e
home=/opt/elasticsearch-{VERSION}
sudo useradd --system --user-group --no-create-home --shell /usr/sbin/nologin elasticsearch
sudo tar -xzf /srv/share/archives/{_ARCHIVE} -C /opt --no-same-owner
{_PLUGIN.replace("HOME", "$home")}
sudo tar -x -C $home/config
sudo sed -i '/^path\\./d' $home/config/elasticsearch.yml
sudo sed "/^Environment=/d; s,/opt/elasticsearch/,$home/,; /^WorkingDirectory/d" \
    $home/config/elasticsearch.service | sudo tee /etc/systemd/system/elasticsearch.service
sudo rm $home/config/elasticsearch.service
sudo ln -s $home/config /etc/elasticsearch # only for the tests, which look for it there
sudo chown -R elasticsearch: $home; sudo chmod -R go= $home/config
sudo systemctl enable -q --now --no-block elasticsearch
"""
# A first installation generates certificates, and stores their passwords in the keystore. The cluster has its own.
DISCARD_GENERATED_SECURITY = """
sudo rm -r /etc/elasticsearch/certs /etc/elasticsearch/elasticsearch.keystore
sudo /usr/share/elasticsearch/bin/elasticsearch-keystore create
"""
# This follows Elastic's manual. Root owns the configuration directory. On h1, the keystore has a password.
_INSTALL_PACKAGE = f"""
set -e
if test $(hostname) = h1; then
    sudo cp /srv/share/rpm-elastic/elasticsearch.repo /etc/yum.repos.d/
    sudo dnf -qy --enablerepo=elasticsearch install elasticsearch-{VERSION} >/dev/null 2>&1
    environment=/etc/sysconfig/elasticsearch
else
    echo 'deb [trusted=yes] file:/srv/share/repo-elastic ./' | sudo tee /etc/apt/sources.list.d/elastic.list
    sudo apt-get -qq update
    sudo apt-get -qqy install elasticsearch={VERSION} >/dev/null 2>&1
    environment=/etc/default/elasticsearch
fi
{_PACKAGE_PLUGIN}
{DISCARD_GENERATED_SECURITY}
sudo tar -x --no-same-owner -C /etc/elasticsearch
sudo rm /etc/elasticsearch/elasticsearch.service
sudo chown -R root:elasticsearch /etc/elasticsearch
sudo chmod -R u=rwX,g=rwX,o= /etc/elasticsearch
sudo chmod g-w+s /etc/elasticsearch
echo RESTART_ON_UPGRADE=true | sudo tee -a $environment
if test $(hostname) = h1; then
    echo secret | sudo install -g elasticsearch -m 640 /dev/stdin /etc/elasticsearch.secret
    printf 'secret\\nsecret\\n' | sudo /usr/share/elasticsearch/bin/elasticsearch-keystore passwd
    sudo chown root:elasticsearch /etc/elasticsearch/elasticsearch.keystore
    echo ES_KEYSTORE_PASSPHRASE_FILE=/etc/elasticsearch.secret | sudo tee -a $environment
fi
sudo systemctl enable -q --now --no-block elasticsearch
"""


def open_archive_cluster(rack: Rack) -> BooksCluster:
    """Return the archive-based cluster on the rack's hosts, reset to its initial state.

    This process must be on the hosts' network.
    """
    sources = [Path(str(module.__file__)) for module in (base, packages, roles, books, sys.modules[__name__])]
    month = f"{datetime.now(UTC):%Y-%m}"  # the certificates are valid for 90 days

    def populate_cache(directory: Path) -> None:
        build_cluster_disks(
            BooksCluster(rack, directory, "elasticsearch", VERSION), partial(install_with_script, _INSTALL)
        )

    packages.build_elasticsearch_archives()
    cluster = BooksCluster(
        rack, base.build_cached_dir(f"archive-{month}", sources, populate_cache), "elasticsearch", VERSION
    )
    cluster.ensure_pristine()
    return cluster


def create_self_contained_cluster(rack: Rack, directory: Path, hosts: tuple[str, ...] = HOSTS) -> BooksCluster:
    """Create the cluster on new hosts, with its configuration and data in the engine directory. It is not cached."""
    packages.build_elasticsearch_archives()
    return _create_on_new_hosts(rack, directory, _INSTALL_SELF_CONTAINED, hosts)


def create_package_cluster(rack: Rack, directory: Path, *, plugin: bool = True) -> BooksCluster:
    """Create the cluster from packages on new hosts: h1 uses dnf, and the others use apt. It is not cached.

    `plugin`: install a third-party plugin on the nodes.
    """
    for prepare in (
        packages.build_elasticsearch_archives,
        packages.build_elasticsearch_debs,
        packages.build_elasticsearch_rpms,
    ):
        prepare()
    return _create_on_new_hosts(
        rack, directory, _INSTALL_PACKAGE if plugin else _INSTALL_PACKAGE.replace(_PACKAGE_PLUGIN, "")
    )


def _create_on_new_hosts(rack: Rack, directory: Path, script: str, hosts: tuple[str, ...] = HOSTS) -> BooksCluster:
    cluster = BooksCluster(rack, directory, "elasticsearch", VERSION, hosts=hosts)
    for name in hosts:
        rack.join(name)
        rack.reset_disk(name)
        rack.boot(name)
    provision_cluster(cluster, partial(install_with_script, script, more={"cluster.initial_master_nodes": hosts}))
    _wait_for_pending_tasks(cluster)
    return cluster


def _wait_for_pending_tasks(cluster: BooksCluster, timeout_s: float = 300) -> None:
    """Wait until the master's task queue is empty. A new cluster can be green with a backlog that blocks upgrades."""
    deadline_s = time.monotonic() + timeout_s
    while tasks := cluster.request("GET", "/_cluster/pending_tasks").raise_for_status().json()["tasks"]:
        assert time.monotonic() < deadline_s, tasks
        print(f"waiting for {len(tasks)} pending tasks, such as {tasks[0]['source']}")
        time.sleep(2)


def install_with_script(
    script: str, rack: Rack, name: str, certs: Path, java: str, *, more: Mapping[str, object] | None = None
) -> None:
    """Run a script that installs and starts a node on a host.

    The script receives the node's configuration on stdin as a tar archive. `more` adds settings to it.
    """
    with tempfile.TemporaryDirectory() as temporary:
        config = Path(temporary)
        for directory in ("certs", "jvm.options.d"):
            (config / directory).mkdir()
        for file, source in (("ca.pem", "ca.pem"), ("node.pem", f"{name}.pem"), ("node.key", f"{name}.key")):
            (config / "certs" / file).write_bytes((certs / source).read_bytes())
        settings = {"node.name": name, "network.host": get_host_address(name), **_SETTINGS, **(more or {})}
        lines = [f"{key}: {json.dumps(value)}\n" for key, value in settings.items()]
        (config / "elasticsearch.yml").write_text("".join(lines))
        (config / "jvm.options.d/heap.options").write_text(java)
        accounts = {ADMIN: "superuser", UPGRADE_ACCOUNT: "shardlift"}
        (config / "users").write_text("".join(f"{user}:{hash_with_bcrypt(secret)}\n" for user, secret in accounts))
        (config / "users_roles").write_text("".join(f"{role}:{user}\n" for (user, _), role in accounts.items()))
        role = roles.build_role(EngineKind.ELASTICSEARCH, upgrades=True)
        (config / "roles.yml").write_text(json.dumps({"shardlift": role}))
        (config / "elasticsearch.service").write_text(_UNIT)
        archive = subprocess.run(["tar", "c", "-C", config, "."], stdout=subprocess.PIPE, check=True)
        rack.run(name, script, archive.stdout)
