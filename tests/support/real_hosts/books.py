"""Run the cluster `books` on the hosts h1, h2 and h3: OpenSearch 2.19.4 with TLS, passwords and roles.

No part of Shardlift creates it: apt installs the packages, and a plain script writes the configuration.

python -m tests.support.real_hosts.books
    (re)create the cluster on the hosts that `python -m tests.support.real_hosts.rack up 3` has booted

The first run installs the cluster and saves the hosts' disks. Later runs only boot hosts with copies of these disks.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import httpx

from shardlift.engine import roles
from shardlift.model import EngineKind
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT, hash_with_bcrypt
from tests.support.fake_hosts.certificates import CertificateAuthority, make_client_ssl_context
from tests.support.real_hosts import base, packages
from tests.support.real_hosts.rack import BACKUPS, Rack, get_default_rack, get_host_address

HOSTS = ("h1", "h2", "h3")
SPARE = "h4"  # has no engine installed
VERSION = "2.19.4"
_GREEN_TIMEOUT_S = 900  # on a busy machine, three nodes took 250 s
_SETTINGS = {
    "cluster.name": "books",
    "discovery.seed_hosts": [get_host_address(name) for name in HOSTS],
    "cluster.initial_cluster_manager_nodes": list(HOSTS),
    "path.data": "/var/lib/opensearch",
    "path.logs": "/var/log/opensearch",
    "path.repo": [BACKUPS],
    # The hosts fake a high vm.max_map_count, but the OpenSearch 3 unit has its own /proc.
    "node.store.allow_mmap": False,
    **{
        f"plugins.security.ssl.{layer}.{key}_filepath": f"certs/{file}"
        for layer in ("transport", "http")
        for key, file in (("pemcert", "node.pem"), ("pemkey", "node.key"), ("pemtrustedcas", "ca.pem"))
    },
    "plugins.security.ssl.transport.resolve_hostname": False,  # the certificates have only addresses
    "plugins.security.ssl.http.enabled": True,
    "plugins.security.authcz.admin_dn": ["CN=admin"],
    "plugins.security.nodes_dn": ["CN=h*"],
    "plugins.security.restapi.roles_enabled": ["all_access"],
    "plugins.security.allow_default_init_securityindex": True,  # the first node stores the users and roles below
}
# Nodes use less CPU time at startup with only the C1 compiler, and without touching the whole heap.
JVM_OPTIONS = """\
-Xms512m
-Xmx512m
-XX:TieredStopAtLevel=1
-XX:-AlwaysPreTouch
"""
# A class data sharing archive also saves time. The JVM writes it when a node first stops, which takes as much time as
# it saves over two startups.
_CLASS_ARCHIVE_OPTIONS = """\
-XX:+AutoCreateSharedArchive
-XX:SharedArchiveFile=/var/lib/{engine}/classes.jsa
"""
# The package adds no demo configuration, because it finds security settings.
INSTALL = r"""
set -e
sudo mkdir /etc/opensearch
sudo tar x -C /etc/opensearch
sudo apt-get -qq update
sudo apt-get -qqy -o Dpkg::Options::=--force-confold install opensearch=VERSION >/dev/null 2>&1
sudo find /etc/opensearch -name '*.dpkg-dist' -delete
sudo chown -R opensearch: /etc/opensearch; sudo chmod -R go= /etc/opensearch
sudo systemctl enable -q --now --no-block opensearch
""".replace("VERSION", VERSION)


# A function that installs and starts a node. It takes the rack, the host, the certificate directory and JVM options.
Install = Callable[[Rack, str, Path, str], None]


@dataclass(frozen=True)
class BooksCluster:
    """The `books` test cluster: its hosts, and the directory with its certificates and initial disks.

    `engine`: the engine's name, which is also the name of its systemd unit.
    `hosts`: the hosts that run a node. Each node is named after its host.
    """

    rack: Rack
    saved: Path
    engine: str = "opensearch"
    version: str = VERSION
    url: str = f"https://{get_host_address(HOSTS[0])}:9200"
    hosts: tuple[str, ...] = HOSTS

    @property
    def ca(self) -> Path:
        """The path of the CA certificate.

        The admin client certificate (admin.pem, admin.key) is in the same directory.
        """
        return self.saved / "certs" / "ca.pem"

    def request(
        self, method: str, path: str, body: object = None, login: tuple[str, str] = ADMIN, host: str = HOSTS[0]
    ) -> httpx.Response:
        """Send a request to a node's REST API. This process must be on the hosts' network."""
        tls, limits = make_client_ssl_context(self.ca), httpx.Timeout(60, connect=5)
        url = f"https://{get_host_address(host)}:9200{path}"
        return httpx.request(method, url, json=body, auth=login, verify=tls, timeout=limits)

    @property
    def discovery_settings(self) -> dict[str, object]:
        """The discovery settings that make exactly these hosts form an OpenSearch cluster."""
        return {
            "discovery.seed_hosts": [get_host_address(name) for name in self.hosts],
            "cluster.initial_cluster_manager_nodes": list(self.hosts),
        }

    def is_pristine(self) -> bool:
        """Return whether the cluster is green, runs its original version, and has no cluster settings or test data."""
        health = f"/_cluster/health?wait_for_status=green&wait_for_nodes={len(self.hosts)}&timeout=1s"
        try:
            return (
                all(self.request("GET", health, host=name).is_success for name in self.hosts)
                and self.request("GET", "/_cat/nodes?h=version").text.split() == [self.version] * len(self.hosts)
                and not any(self.request("GET", "/_cluster/settings").json().values())
                and self.request("HEAD", "/books").status_code == httpx.codes.NOT_FOUND
            )
        except httpx.HTTPError:
            return False

    def ensure_pristine(self) -> None:
        """Reset the cluster if a test has upgraded or modified it."""
        if not self.is_pristine():
            self.reset()

    def reset(self) -> None:
        """Boot the hosts from their initial disks, discarding all data and changes."""
        self.boot(saved=True, others=True)
        self.wait_until_ready()

    def boot(self, *, saved: bool, others: bool = False) -> None:
        """Boot the hosts with fresh disks.

        If `saved` is true, the hosts that run a node start from the cluster's saved disks. The hosts without a node
        stay powered off, unless `others` is true.
        """
        wipe_spare_host(self.rack)
        names = [name for name in HOSTS if (self.rack.home / name).exists()]
        for name in names:
            self.rack.join(name)
            self.rack.reset_disk(name, self.saved / name if saved and name in self.hosts else None)
        names = names if others else list(self.hosts)
        for name in names:
            self.rack.boot(name, wait=False)
        for name in names:
            self.rack.wait_for_ssh(name)

    def wait_until_ready(self) -> None:
        """Wait until the cluster is in its initial state and all systemd units are active."""
        deadline_s = time.monotonic() + _GREEN_TIMEOUT_S
        # A new Elasticsearch cluster is already green while it installs its templates. That backlog blocks a task.
        while not self.is_pristine() or self.request("GET", "/_cluster/health").json().get("number_of_pending_tasks"):
            if time.monotonic() > deadline_s:
                log = self.rack.run(HOSTS[0], f"sudo tail -n 30 /var/log/{self.engine}/books.log")
                raise RuntimeError(
                    f"the cluster was not green within {_GREEN_TIMEOUT_S} s; the log of {HOSTS[0]} ends: {log}"
                )
            time.sleep(0.5)
        for name in self.hosts:
            self.rack.run(name, f"timeout 60 sh -c 'until systemctl -q is-active {self.engine}; do sleep 0.2; done'")


def wipe_spare_host(rack: Rack) -> None:
    """Power off the spare host and erase its disk, so that a leftover node cannot join the next cluster."""
    if (rack.home / SPARE).exists():
        rack.reset_disk(SPARE)


def open_books_cluster(rack: Rack) -> BooksCluster:
    """Return the cluster on the rack's hosts, reset to its initial state.

    This process must be on the hosts' network.
    """
    books = BooksCluster(rack, build_cached_disks("books", partial(_populate_cache, rack)))
    books.ensure_pristine()
    return books


def build_cached_disks(name: str, make: Callable[[Path], None]) -> Path:
    """Return a cached directory with disks and certificates, calling `make` to build it if it is out of date."""
    sources = [*packages.SOURCES, *(Path(str(module.__file__)) for module in (base, roles, sys.modules[__name__]))]
    month = f"{datetime.now(UTC):%Y-%m}"  # the certificates are valid for 90 days
    return base.build_cached_dir(f"{name}-{month}", sources, make)


def _populate_cache(rack: Rack, directory: Path) -> None:
    build_cluster_disks(BooksCluster(rack, directory), install_opensearch_node)


def provision_cluster(books: BooksCluster, install: Install, java: str = JVM_OPTIONS) -> None:
    """Issue certificates, install the cluster on fresh hosts, and wait until it is ready."""
    install_nodes(books, install, java)
    books.wait_until_ready()


def install_nodes(books: BooksCluster, install: Install, java: str = JVM_OPTIONS) -> None:
    """Issue certificates, and call `install` for each host."""
    rack, certs = books.rack, books.saved / "certs"
    certs.mkdir()
    ca = CertificateAuthority(certs)
    ca.issue_certificate("admin")
    for name in (*HOSTS, SPARE):
        ca.issue_certificate(name, address=get_host_address(name))
        ca.issue_certificate(f"{name}-renewed", address=get_host_address(name))
        ca.issue_certificate(f"unlisted-{name}", address=get_host_address(name))  # not in nodes_dn
        ca.issue_certificate(f"{name}-expired", datetime.now(UTC) - timedelta(days=1), address=get_host_address(name))
    for name in books.hosts:
        install(rack, name, certs, java)


def build_cluster_disks(books: BooksCluster, install: Install) -> None:
    """Create the cluster on the hosts, stop it, and save the hosts' disks."""
    books.boot(saved=False)
    provision_cluster(books, install, JVM_OPTIONS + _CLASS_ARCHIVE_OPTIONS.format(engine=books.engine))
    save_cluster_disks(books)


def save_cluster_disks(books: BooksCluster) -> None:
    """Stop the cluster, and save the hosts' disks."""
    rack, directory = books.rack, books.saved
    for name in books.hosts:
        rack.run(name, f"sudo systemctl stop --no-block {books.engine}")
    for name in books.hosts:
        # The saved disk becomes the lower layer of an overlay, where an existing lock file would change when the engine
        # opens it.
        stop = f"sudo systemctl stop {books.engine} && sudo find /var/lib/{books.engine} -name '*.lock' -delete"
        rack.run(name, stop)
        # The class archive exists now, so stop recreating it.
        rack.run(name, f"sudo sed -i /AutoCreate/d /etc/{books.engine}/jvm.options.d/heap.options")
        rack.save_disk(name, directory / name)


def install_opensearch_node(
    rack: Rack, name: str, certs: Path, java: str, *, more: Mapping[str, object] | None = None, script: str = INSTALL
) -> None:
    """Install and configure the package on a host, and start the node. `more` adds settings, or None removes one."""
    with tempfile.TemporaryDirectory() as temporary:
        config = Path(temporary)
        for directory in ("certs", "jvm.options.d", "opensearch-security"):
            (config / directory).mkdir()
        for file, source in (("ca.pem", "ca.pem"), ("node.pem", f"{name}.pem"), ("node.key", f"{name}.key")):
            (config / "certs" / file).write_bytes((certs / source).read_bytes())
        settings = {"node.name": name, "network.host": get_host_address(name), **_SETTINGS, **(more or {})}
        lines = [f"{key}: {json.dumps(value)}\n" for key, value in settings.items() if value is not None]
        (config / "opensearch.yml").write_text("".join(lines))
        (config / "jvm.options.d/heap.options").write_text(java)
        for file, content in build_security_config().items():
            (config / "opensearch-security" / file).write_text(json.dumps(content))
        archive = subprocess.run(["tar", "c", "-C", config, "."], stdout=subprocess.PIPE, check=True)
        rack.run(name, script, archive.stdout)


def build_security_config() -> dict[str, dict[str, object]]:
    """Return the users and roles files, which define an administrator and an account with upgrade permissions."""
    return {
        "internal_users.yml": {
            "_meta": {"type": "internalusers", "config_version": 2},
            ADMIN[0]: {"hash": hash_with_bcrypt(ADMIN[1]), "backend_roles": ["admin"]},
            UPGRADE_ACCOUNT[0]: {
                "hash": hash_with_bcrypt(UPGRADE_ACCOUNT[1]),
                "opendistro_security_roles": ["shardlift"],
            },
        },
        "roles.yml": {
            "_meta": {"type": "roles", "config_version": 2},
            "shardlift": roles.build_role(EngineKind.OPENSEARCH, upgrades=True),
        },
    }


def main() -> None:
    """Create or reset the cluster on the running rack."""
    rack = get_default_rack()
    with rack.join_host_network():
        books = open_books_cluster(rack)
    print(f"{books.url}\nCA: {books.ca}\nlogins: {':'.join(ADMIN)} {':'.join(UPGRADE_ACCOUNT)}")


if __name__ == "__main__":
    main()
