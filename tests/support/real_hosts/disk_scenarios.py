"""Upgrades and recoveries of a node with an added plugin and an edited jvm.options, under disk faults.

The fake engine starts with damaged files that a real one refuses, so each scenario also compares the node's files.
"""

import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.disk_faults import DiskFault, PowerCuts
from tests.support.real_hosts.disk_sweep import DiskSweep, start_disk_sweep
from tests.support.real_hosts.fake_cluster import TARGET, add_fake_images, create_fake_cluster
from tests.support.real_hosts.fake_release import PLUGIN
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import build_fake_releases, format_archive_name
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import REPLACED, fetch_node_ids, fetch_node_versions

CANARY = "h2"
UPGRADE = ("upgrade", "books", "--to", TARGET)
_CONFIG, _OPTION = "/etc/opensearch", "-Dbooks.mark=own"
_SETTINGS = f"{_CONFIG}/opensearch.yml"
# The TLS settings move to the command line. Only a file without security settings gets the agent's temporary line.
_CUSTOMIZE = rf"""
sudo python3 -m zipfile -e $releases/{PLUGIN}-{VERSION}.zip $home/plugins/{PLUGIN}
echo {_OPTION} | sudo tee -a {_CONFIG}/jvm.options
tls=$(sudo sed -En 's/^(plugins.security.ssl.http[^:]*): "?([^"]*)"?/-E\1=\2/p' {_SETTINGS} | xargs)
sudo sed -i /^plugins.security/d {_SETTINGS}
printf '[Service]\nExecStart=\n%s %s\n' "$(systemctl cat opensearch | grep ^ExecStart=)" "$tls" |
    sudo install -D -m 644 /dev/stdin /etc/systemd/system/opensearch.service.d/tls.conf
sudo systemctl daemon-reload
"""
_DIGEST_FILES = f"""
sudo find /usr/share/opensearch/ /opt/opensearch/ {_CONFIG} /usr/lib/systemd/system /etc/systemd/system \\
    -path '*opensearch*' -type f ! -path '*/logs/*' -exec md5sum {{}} + 2>/dev/null || true"""
# Prints the files that differ from the target release, except for the configuration.
_LIST_DAMAGED_FILES = """
if test -e /opt/opensearch; then
    sudo tar -df {archive} -C /opt 2>&1 | grep -E 'Size differs|Contents differ|No such file'
else
    {{ sudo dpkg --verify opensearch; sudo rpm --verify opensearch; }} 2>/dev/null | grep -E '^(missing|..5).* /usr/'
fi
true"""
_ATTEMPTS = 3


@contextmanager
def open_fake_sweep(fault: DiskFault, kind: str, count: int, home: Path) -> Iterator[DiskSweep]:
    """Create and adopt a cluster of `count` customized nodes. Its state directory is below `home`."""
    directory = Path(tempfile.mkdtemp(dir=home))
    books = create_fake_cluster(fault.rack, directory, kind, count, prepare=_CUSTOMIZE)
    books.request("PUT", "/books", {"settings": {"number_of_replicas": count // 2}}).raise_for_status()
    with pytest.MonkeyPatch.context() as patch, start_operator_session(books, directory, patch) as operator:
        add_fake_images(directory)
        with start_disk_sweep(operator, fault) as sweep:
            yield sweep


def run_with_power_cuts(
    scenario: Callable[[PowerCuts], None], rack: Rack, host: str, only: Collection[str] = (), *, commit_journal: bool
) -> list[str]:
    """Run a scenario, and return the points of its cuts. Repeat it for those that a foreign `sync` has hidden."""
    points: list[str] = []
    for _ in range(_ATTEMPTS):
        cuts = PowerCuts(rack, host, only, commit_journal=commit_journal)
        scenario(cuts)
        points += [point for point in cuts.injected if point not in cuts.hidden]
        if not (only := cuts.hidden):
            return points
    pytest.fail(f"a file that nobody has flushed survives the power cuts at {only}")


def upgrade_with_downtime(sweep: DiskSweep, *options: str) -> None:
    before = digest_files(sweep)
    sweep.run("upgrade", *UPGRADE, "--downtime", *options)
    sweep.end_operation()
    assert_upgraded(sweep, before)


def upgrade_and_roll_back(sweep: DiskSweep) -> None:
    """Upgrade a single node with a full-cluster restart, and roll it back."""
    books, before, ids = sweep.books, digest_files(sweep), fetch_node_ids(sweep.books)
    upgrade_with_downtime(sweep)
    books.request("PUT", "/newer", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    sweep.run("rollback", "task", "rollback", "books", "--yes")
    sweep.end_operation()
    assert (fetch_node_versions(books), fetch_node_ids(books)) == ([VERSION], ids)
    assert [books.request("HEAD", index).status_code for index in ("/books", "/newer")] == [200, 404]
    assert digest_files(sweep) == before
    assert list_leftovers(sweep) == []


def upgrade_and_reject(sweep: DiskSweep) -> None:
    """Upgrade the canary of three nodes, and reject it. The other scenario covers the preparation."""
    before, settings = digest_files(sweep), _read_file(sweep, _SETTINGS).splitlines()
    sweep.run(
        "upgrade", *UPGRADE, "--no-rehearse", "--no-snapshot", options=("--until", "approval"), first_point="backup"
    )
    sweep.end_operation(is_task_over=False)
    assert_upgraded(sweep, before)
    sweep.run("reject", "task", "reject", "books")
    sweep.end_operation()
    assert fetch_node_versions(sweep.books) == [VERSION] * len(sweep.books.hosts)
    assert digest_files(sweep) | {_SETTINGS: ""} == before | {_SETTINGS: ""}
    # An empty node must not bootstrap a new cluster.
    assert _read_file(sweep, _SETTINGS).splitlines() == [line for line in settings if ".initial_" not in line]
    assert list_leftovers(sweep) == []


def digest_files(sweep: DiskSweep) -> dict[str, str]:
    """Return the digests of the node's programs, plugins, configuration and units, by path."""
    lines = sweep.books.rack.run(sweep.fault.host, _DIGEST_FILES).splitlines()
    return {path: digest for digest, path in (line.split(maxsplit=1) for line in lines)}


def list_leftovers(sweep: DiskSweep) -> list[str]:
    """Return the files of the agent that are still on the host, except for its copies of the operator's files."""
    names = "-name 'shardlift*' -o -name '.old-*'"
    search = f"sudo find /var/lib /etc /opt -path {REPLACED} -prune -o '(' {names} ')' -print -prune"
    return sweep.books.rack.run(sweep.fault.host, search).splitlines()


def assert_upgraded(sweep: DiskSweep, before: dict[str, str]) -> None:
    """Assert that the node runs the complete target release, with its plugin and its own configuration."""
    books, host, after = sweep.books, sweep.fault.host, digest_files(sweep)
    (node,) = books.request("GET", "/_nodes/_local", host=host).json()["nodes"].values()
    assert node["version"] == TARGET
    assert {"name": PLUGIN, "version": f"{TARGET}.0"} in node["plugins"]
    archive = f"/srv/share/{build_fake_releases().name}/{format_archive_name('opensearch', TARGET)}"
    assert books.rack.run(host, _LIST_DAMAGED_FILES.format(archive=archive)) == ""
    # Nothing reads dpkg's proposals for edited files, and the cleanup deletes them.
    empty = books.rack.run(host, f"sudo find {_CONFIG} -type f -empty ! -name '*.dpkg-dist'").split()
    assert [path for path in empty if before.get(path) != after[path]] == []
    assert _OPTION in _read_file(sweep, f"{_CONFIG}/jvm.options").splitlines()
    assert after[_SETTINGS] == before[_SETTINGS]


def _read_file(sweep: DiskSweep, path: str) -> str:
    return sweep.books.rack.run(sweep.fault.host, f"sudo cat {path}")


def list_expected_points(kind: str, recovery: str) -> set[str]:
    """Return the points that a sweep must reach at least. `recovery` is `rollback` or `reject`."""
    install, restore = f"install:{TARGET}", "return" if recovery == "rollback" else f"install:{VERSION}"
    stage = "link" if kind == "archive" else "programs"
    upgrade = ["backup", "stop", f"{install}/{stage}", f"{install}/plugin", install, "write:jvm.options", "finish"]
    recover = ["stop", f"{restore}/{stage}", restore, "start", "tidy"]
    if recovery == "rollback":
        upgrade += ["keep:release", "keep:data", "start", "tidy"]
        recover += ["free"]
    else:
        upgrade += ["start"]
        recover += ["empty", "finish", "discard"]
    return {f"upgrade {point}" for point in upgrade} | {f"{recovery} {point}" for point in recover}
