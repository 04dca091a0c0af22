"""The `books` cluster with the fake engine, installed from a deb, an rpm or a .tar.gz file."""

import hashlib
import shutil
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.support.cli_process import run_cli_command
from tests.support.real_hosts.books import (
    HOSTS,
    VERSION,
    BooksCluster,
    build_cached_disks,
    install_nodes,
    install_opensearch_node,
)
from tests.support.real_hosts.fake_engine import FAILING_VERSION
from tests.support.real_hosts.fake_release import PLUGIN
from tests.support.real_hosts.packages import build_fake_releases, format_archive_name
from tests.support.real_hosts.rack import Rack

TARGET = "3.4.0"
KINDS = ("deb", "rpm", "archive")

_UNIT = """\
[Service]
User=opensearch
Group=opensearch
Environment=OPENSEARCH_PATH_CONF=/etc/opensearch
ExecStart=/opt/opensearch/bin/opensearch

[Install]
WantedBy=multi-user.target
"""
_INSTALL = {
    "deb": f"""
sudo sed -i "s,/srv/share/repo,$releases," /etc/apt/sources.list.d/local.list
sudo apt-get -qq update
sudo apt-get -qqy -o Dpkg::Options::=--force-confold install opensearch={VERSION}
""",
    "rpm": f"""
sudo sed -i "s,/srv/share/rpm,$releases," /etc/yum.repos.d/local.repo
sudo dnf -qy install opensearch-{VERSION}
""",
    "archive": f"""
sudo useradd --system --user-group --no-create-home --shell /usr/sbin/nologin opensearch
sudo tar -xzf $releases/{format_archive_name("opensearch", VERSION)} -C /opt --no-same-owner
sudo ln -s opensearch-{VERSION} $home
sudo install -d -o opensearch -g opensearch -m 750 /var/lib/opensearch /var/log/opensearch $home/logs
sudo cp -rn $home/config/. /etc/opensearch
echo '{_UNIT}' | sudo tee /etc/systemd/system/opensearch.service
""",
}
# Elasticsearch's packages leave a node running. OpenSearch's would stop it, so their scripts must not reach systemd.
_REPLACE = {
    "deb": f"sudo SYSTEMD_OFFLINE=1 apt-get -qqy -o Dpkg::Options::=--force-confold install opensearch={TARGET}",
    "rpm": f"sudo SYSTEMD_OFFLINE=1 dnf -qy install opensearch-{TARGET}",
    "archive": f"""
sudo tar -xzf $releases/{format_archive_name("opensearch", TARGET)} -C /opt --no-same-owner
sudo chown opensearch:opensearch /opt/opensearch-{TARGET}/logs
sudo ln -sfn opensearch-{TARGET} /opt/opensearch
""",
}
_SCRIPT = """
sudo mkdir /etc/opensearch
sudo tar x -C /etc/opensearch
{install}
sudo find /etc/opensearch '(' -name '*.dpkg-dist' -o -name '*.rpmnew' ')' -delete
sudo chown -R opensearch:opensearch /etc/opensearch; sudo chmod -R go= /etc/opensearch
"""


def create_fake_cluster(
    rack: Rack,
    directory: Path,
    kind: str = "deb",
    count: int = len(HOSTS),
    *,
    settings: Mapping[str, object] | None = None,
    prepare: str = "",
    releases: Path | None = None,
) -> BooksCluster:
    """Create the cluster on the first `count` hosts, from saved disks. `directory` receives its certificates.

    `prepare` is a script that runs on each host before the first start. It can use `$home` and `$releases`.
    `releases` replaces the default directory of packages and archives.
    """
    books = BooksCluster(rack, directory, hosts=HOSTS[:count])
    home = "/opt/opensearch" if kind == "archive" else "/usr/share/opensearch"
    preamble = f"set -e\nreleases=/srv/share/{(releases or build_fake_releases()).name} home={home}\n"
    script = preamble + _SCRIPT.format(install=_INSTALL[kind])
    saved = _build_installed_disks(books, script, {**books.discovery_settings, "path.repo": None, **(settings or {})})
    shutil.copytree(saved / "certs", directory / "certs")
    replace(books, saved=saved).boot(saved=True)
    for host in books.hosts:
        rack.run(host, f"{preamble}{prepare}\nsudo systemctl enable -q --now --no-block opensearch")
    books.wait_until_ready()
    return books


def _build_installed_disks(books: BooksCluster, script: str, settings: Mapping[str, object]) -> Path:
    """Return the cached certificates and disks of hosts on which the node is installed, but has never started."""

    def install(directory: Path) -> None:
        books.boot(saved=False)
        install_nodes(replace(books, saved=directory), partial(install_opensearch_node, more=settings, script=script))
        for host in books.hosts:
            books.rack.save_disk(host, directory / host)

    inputs = repr((script, settings, (books.rack.home / "system").resolve()))
    return build_cached_disks(f"fake-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}", install)


def add_fake_images(home: Path) -> None:
    """Add the target version's archive and extra plugin to a state directory.

    Packages come from the hosts' own repositories.
    """
    for name in (format_archive_name("opensearch", TARGET), f"{PLUGIN}-{TARGET}.zip"):
        run_cli_command(home, "image", "add", str(build_fake_releases() / name))


def replace_release(books: BooksCluster, host: str, kind: str) -> None:
    """Install the target version on a host without using Shardlift. The node keeps running its old version."""
    script = f"set -e\nreleases=/srv/share/{build_fake_releases().name}\n{_REPLACE[kind]}\nsudo systemctl daemon-reload"
    books.rack.run(host, script)


def break_version(books: BooksCluster, version: str) -> None:
    """Make the given version exit on all hosts before it opens its data. Rehearsals still pass.

    Pass an empty string to undo this.
    """
    for name in books.hosts:
        books.rack.run(name, f"echo {version} | sudo tee {FAILING_VERSION}")


def add_service_setting(books: BooksCluster, line: str) -> None:
    """Add a line to the engine's systemd service on all hosts, such as a command that runs at each start or stop."""
    drop_in = "/etc/systemd/system/opensearch.service.d/test.conf"
    script = f"sudo install -D -m 644 /dev/stdin {drop_in} && sudo systemctl daemon-reload"
    for name in books.hosts:
        books.rack.run(name, script, f"[Service]\n{line}\n".encode())
