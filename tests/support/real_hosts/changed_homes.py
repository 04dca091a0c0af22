"""Nodes whose operator has added a private CA to the bundled JDK, and changed other files of the engine."""

import shlex
from dataclasses import dataclass
from pathlib import Path

from shardlift.model.home_files import TRUST_STORE
from tests.support.cli_process import run_cli_command
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.bundled_jdks import build_fake_jdk_releases
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.packages import format_archive_name
from tests.support.real_hosts.rack import Rack

_KEYTOOL = f"jdk/bin/keytool -keystore {TRUST_STORE}"
ADD_CA = f"{_KEYTOOL} -storepass changeit -importcert -noprompt -alias private -file /etc/opensearch/certs/ca.pem"
_CHANGE = f"{ADD_CA}; echo '# mine' >>bin/opensearch-env; chmod 755 bin/opensearch-env; echo mine >'lib/my own.jar'"


@dataclass(frozen=True)
class EngineHomes:
    """The home directories of a cluster's nodes."""

    books: BooksCluster
    path: str = "/usr/share/opensearch"

    def run(self, script: str, host: str = "h1") -> str:
        """Run a script as root in the home directory."""
        return self.books.rack.run(host, f"cd {self.path} && sudo sh -ec {shlex.quote(script)}")

    def list_aliases(self, host: str = "h1") -> set[str]:
        """Return the trust store's aliases, without the public CAs. Like the JVM, this uses no password."""
        lines = self.run(f"{_KEYTOOL} -list </dev/null 2>/dev/null", host).splitlines()
        return {line.partition(",")[0] for line in lines if "trustedCertEntry" in line and "[jdk]" not in line}

    def record_files(self, host: str = "h1") -> str:
        return self.run(r"find bin lib jdk plugins -printf '%p %u %m %l\n' -type f -exec md5sum {} + | sort", host)


def create_changed_homes(rack: Rack, directory: Path, kind: str, count: int = 1) -> EngineHomes:
    books = create_fake_cluster(rack, directory, kind, count, releases=build_fake_jdk_releases())
    homes = EngineHomes(books, "/opt/opensearch") if kind == "archive" else EngineHomes(books)
    for host in books.hosts:
        homes.run(_CHANGE, host)
    return homes


def add_archives(home: Path, kind: str, *versions: str) -> None:
    """Add these archives to a state directory, unless the nodes use packages."""
    for version in versions if kind == "archive" else ():
        archive = build_fake_jdk_releases() / format_archive_name("opensearch", version)
        run_cli_command(home, "image", "add", str(archive))
