"""Nodes without TLS, which an operator installs and upgrades by hand with apt or dnf."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import httpx

from tests.support.diagnosis.operator import TIMEOUT_S, DiagnosisOperator
from tests.support.engine.unsecured import unpack_unsecured_engine
from tests.support.real_hosts import packages
from tests.support.real_hosts.base import build_dir_once
from tests.support.real_hosts.books import HOSTS, JVM_OPTIONS, BooksCluster
from tests.support.real_hosts.rack import Rack, get_host_address

HOST = "h1"
URL = f"http://{get_host_address(HOST)}:9200"
_APT = "apt-get -qqy --allow-downgrades -o Dpkg::Options::=--force-confold install {engine}={version}"
_DNF = "dnf -qy --enablerepo=elasticsearch install {engine}-{version}"
_SOURCES = """
printf 'deb [trusted=yes] file:/srv/share/%s ./\\n' repo-elastic-early repo-elastic-7 repo-elastic |
    sudo tee /etc/apt/sources.list.d/elastic.list && sudo apt-get -qq update &&
    sudo install -D /srv/share/rpm-elastic/elasticsearch.repo /etc/yum.repos.d/elasticsearch.repo
"""
_SETTINGS = """\
cluster.name: books
network.host: {address}
node.store.allow_mmap: false
path.data: /var/lib/{engine}
path.logs: /var/log/{engine}
"""
_CLUSTER_SETTINGS = f"""\
plugins.security.disabled: true
discovery.seed_hosts: [{", ".join(map(get_host_address, HOSTS))}]
cluster.initial_cluster_manager_nodes: [{", ".join(HOSTS)}]
"""
_FINISH_UPGRADE = """
set -e
sudo cp /etc/opensearch/jvm.options.dpkg-dist /etc/opensearch/jvm.options
sudo mkdir -p /var/run/opensearch
sudo dpkg --configure opensearch
"""
_START_TIMEOUT = f"[Service]\nTimeoutStartSec={TIMEOUT_S}\n"  # the package's default is too short for a busy machine
_FINGERPRINT = "sudo find /etc/{0} /var/lib/{0} -printf '%p %u %m %T@ ' -type f -exec sha256sum {{}} ';' -o -print"


def build_early_elasticsearch_debs() -> Path:
    def unpack(reference, root):
        """Link to this release's older JVM, because dpkg would not replace a directory with a later package's link."""
        home = unpack_unsecured_engine(reference, root)
        (home / "jdk").rename(root.parent / "jdk")
        (home / "jdk").symlink_to("/srv/share/repo-elastic-early/jdk")
        return home

    build = partial(packages._build_apt_repository, references=["elasticsearch:7.10.2"], fill=unpack)
    return build_dir_once(packages.get_share_dir() / "repo-elastic-early", build)


@dataclass
class PackageNode:
    rack: Rack
    home: Path
    engine: str
    kind: str = "deb"
    host: str = HOST
    login: tuple[str, str] | None = None

    @property
    def operator(self):
        """An operator who confirms the prompt of dnf."""
        return DiagnosisOperator(self.home, ("--ssh", f"ops@{self.host}"), lambda _, line: self.run(line, "y\n"))

    def run(self, script, stdin=""):
        return self.rack.run(self.host, script, stdin.encode())

    def create(self, version, settings=""):
        """Install a single-node cluster on a new host, without starting it."""
        BooksCluster(self.rack, self.home, hosts=(self.host,)).boot(saved=False)
        self.set_up(version, f"discovery.type: single-node\n{settings}")

    def set_up(self, version, settings):
        drop_in = f"/etc/systemd/system/{self.engine}.service.d/timeout.conf"
        self.run(f"sudo install -D -m 644 /dev/stdin {drop_in}", _START_TIMEOUT)
        self.run(_SOURCES)
        common = _SETTINGS.format(engine=self.engine, address=get_host_address(self.host))
        self.write_config(f"{self.engine}.yml", common + settings)
        self.write_config("jvm.options.d/quick.options", JVM_OPTIONS)
        self.install(version)

    def write_config(self, name, text):
        self.run(f"sudo install -D -m 644 /dev/stdin /etc/{self.engine}/{name}", text)

    def install(self, version):
        """Stop the node and install a version. Like an operator in a hurry, ignore errors of the package's scripts."""
        install = (_APT if self.kind == "deb" else _DNF).format(engine=self.engine, version=version)
        print(self.run(f"sudo systemctl stop {self.engine}; sudo {install} 2>&1 | tail; sudo systemctl daemon-reload"))

    def finish_opensearch_upgrade(self):
        """Repair and start an enabled node that `install` has left half-configured, with the JVM options of 2.x."""
        self.run(_FINISH_UPGRADE)
        self.start()

    def start(self):
        self.run(f"sudo systemctl enable -q --now --no-block {self.engine}")
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            with suppress(httpx.TransportError), self.open_client() as client:
                if client.get("/_cluster/health?wait_for_status=yellow", timeout=60).is_success:
                    return
            assert not self._has_failed(), self.run(f"sudo journalctl -u {self.engine} -n 50")
            assert time.monotonic() < deadline_s
            time.sleep(2)

    def start_until_failure(self):
        self.run(f"sudo systemctl start --no-block {self.engine}")
        deadline_s = time.monotonic() + TIMEOUT_S
        while not self._has_failed():
            assert time.monotonic() < deadline_s
            time.sleep(2)

    def open_client(self):
        return httpx.Client(base_url=f"http://{get_host_address(self.host)}:9200", auth=self.login, timeout=150)

    def diagnose_without_changes(self):
        before = self.run(_FINGERPRINT.format(self.engine))
        diagnosis = self.operator.diagnose()
        print(self.operator.run("diagnose", *self.operator.target)[1])
        assert self.run(_FINGERPRINT.format(self.engine)) == before
        return diagnosis

    def _has_failed(self):
        lines = self.run(f"systemctl show -p ActiveState,NRestarts {self.engine}").split()
        unit = dict(line.split("=") for line in lines)
        return unit["ActiveState"] == "failed" or int(unit["NRestarts"]) > 1


def start_opensearch_cluster(rack, home, version):
    """Return three running nodes on new hosts, and an operator who examines all of them."""
    BooksCluster(rack, home).boot(saved=False)
    nodes = [PackageNode(rack, home, "opensearch", host=host) for host in HOSTS]

    def start(node):
        node.set_up(version, _CLUSTER_SETTINGS)
        node.start()
        node.run("sudo sed -i /^cluster.initial/d /etc/opensearch/opensearch.yml")

    with ThreadPoolExecutor(len(nodes)) as threads:
        list(threads.map(start, nodes))
    target = tuple(word for host in HOSTS for word in ("--ssh", f"ops@{host}"))
    return nodes, DiagnosisOperator(home, target, rack.run)
