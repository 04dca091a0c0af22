"""Record an earlier release's state directory: `make_old_home.py COMMIT` writes `tests/data/homes/COMMIT.tar.xz`.

The release's processes are killed in the middle of their work. `populate_state_dir` defines the state of each cluster,
and `tests/flows/store/test_earlier_homes.py` resumes each one with the current code. The clusters exist only in the
archive, so its keys are not sensitive.
"""

from __future__ import annotations

import json
import os
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from earlier_release import python_of

from tests.support.clusters.rest_cluster import Member, RestCluster, serving

ROOT = Path(__file__).parents[1]
FOLDER = ROOT / "tests" / "data" / "homes"
_STRATEGIES = ("auto", "in_place", "drain", "surge")
_LIMIT_S = 300
_OS_1, _OS_2, _OS_3 = "opensearch:1.3.20", "opensearch:2.19.4", "opensearch:3.4.0"
_TWO_HOPS = f"--via {_OS_1} --to {_OS_2} --yes"  # from Elasticsearch 7.10, whose indices both versions can read
_UNDER_WAY = 6  # one task per strategy, a second hop, and the first task of a group
_STEPS = 26  # finished sub-steps after which a cluster's third node starts
_DONE = """SELECT count(*) FROM step JOIN task ON task.id = step.task_id
WHERE step.status = 'SUCCESS' AND task.status = 'RUNNING' GROUP BY task_id"""
# Only the web UI can start a group upgrade, so this script makes the same call.
_GROUP = f"""
import asyncio
from dataclasses import replace
from shardlift.server.backends import open_home_service
from shardlift.service.service import Settings, UpgradeRequest  # each release has them there

async def queue():
    async with open_home_service(Settings()) as service:
        clusters = [await service.cluster(name) for name in ("group-1", "group-2")]
        requests = [UpgradeRequest(one.id, "{_OS_3}", batch_size=2) for one in clusters]
        if hasattr(service, "upgrades"):
            await service.upgrades.queue([replace(one, snapshot=True) for one in requests])
        else:  # up to 46806acb
            await service.upgrade_paths.queue(requests, snapshot=True)

asyncio.run(queue())
"""


class Release:
    """A runner for Shardlift commands with a given Python interpreter and state directory."""

    def __init__(self, python: str, home: Path) -> None:
        own = {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")}
        self._environment = {**own, "SHARDLIFT_HOME": str(home)}
        self._python = python
        self._home = home

    def python(self, *words: str, code: int = 0) -> bytes:
        ran = subprocess.run([self._python, *words], env=self._environment, check=False, stdout=subprocess.PIPE)
        if ran.returncode != code:
            raise SystemExit(f"{words} ended with {ran.returncode}: {ran.stdout.decode()}")
        return ran.stdout

    def ask(self, line: str, code: int = 0) -> Any:
        return json.loads(self.python("-m", "shardlift", *line.split(), "--json", code=code))

    def create(self, name: str, image: str, more: str = "--data 10MiB --indices 1 --speed 500") -> str:
        return str(self.ask(f"cluster create {name} --driver sim --image {image} --zones a,b,c {more}")["cluster_id"])

    def first_hop(self, name: str, options: str) -> None:
        """Run only the first upgrade of an upgrade path. Without a server, `task watch` does not start the next."""
        self.ask(f"task watch {self.ask(f'upgrade {name} {options}')['hops'][0]['task_id']}")

    def kill(self, line: str, once: Callable[[], bool]) -> None:
        end_s = time.monotonic() + _LIMIT_S
        with subprocess.Popen([self._python, "-m", "shardlift", *line.split()], env=self._environment) as process:
            try:
                while not once():
                    if time.monotonic() > end_s or process.poll() is not None:
                        raise SystemExit(f"`{line}` has not come to the moment of its end")
                    time.sleep(0.01)
            finally:
                process.kill()

    def under_way(self) -> bool:
        with closing(sqlite3.connect(self._home / "shardlift.db")) as connection:
            done = [count for (count,) in connection.execute(_DONE)]
        return len(done) == _UNDER_WAY and max(done) >= _STEPS

    def awaits_approval(self, name: str) -> bool:
        return bool((self.ask(f"task show {name}")["waits"] or {}).get("kind") == "approval")

    def copies(self, cluster_id: str) -> Callable[[], bool]:
        """Return a function that reports whether the simulated cluster has started to copy an index."""
        (file,) = self._home.glob(f"*/{cluster_id}.json")
        return lambda: bool(json.loads(file.read_text())["world"]["reindexing"])


def make(release: Release) -> None:
    """Create clusters with interrupted or pending work. Each cluster is named after its state."""
    release.create("failed-hop", "elasticsearch:7.10.2")
    release.ask("fault add failed-hop step --order 7")
    release.ask(f"upgrade failed-hop {_TWO_HOPS} --watch", code=1)
    release.create("blocked-hop", _OS_1)
    release.first_hop("blocked-hop", f"--to {_OS_3} --yes")
    usual = "--data 100MiB --speed 100"
    release.create("second-hop", "elasticsearch:7.10.2", usual)
    release.first_hop("second-hop", _TWO_HOPS)
    for strategy in _STRATEGIES:
        name = strategy.replace("_", "-")
        release.create(name, _OS_2, f"--strategy {strategy} {usual}")
        release.ask(f"upgrade {name} --to {_OS_3}")
    release.create("group-1", _OS_2, usual)
    release.create("group-2", _OS_2)
    release.python("-c", _GROUP)
    release.kill("serve --port 0", release.under_way)
    # The remaining clusters come last, because a server would finish the index rebuilds and poll the adopted cluster.
    large = "--data 1GiB --indices 1 --speed 200"
    copies = release.copies(release.create("half-built", _OS_1, large))
    release.ask(f"upgrade half-built --to {_OS_2} --watch")
    release.kill(f"reindex half-built --for {_OS_3} --yes", copies)
    copies = release.copies(release.create("half-built-hop", _OS_1, large))
    release.kill(f"upgrade half-built-hop --to {_OS_3} --reindex --yes --watch", copies)
    make_recoveries(release)
    make_snapshots(release)
    cluster = RestCluster([Member(f"data-{at}") for at in range(3)])
    with serving(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        release.ask(f"cluster adopt spare-hosts {url}")
        release.ask("host add spare-hosts spare-1.invalid --zone z1")
        release.ask("host add spare-hosts spare-2.invalid --zone z2")


def make_recoveries(release: Release) -> None:
    """Create rollback data, a rollback that failed with all nodes stopped, and a canary awaiting approval."""
    for name in ("rollback-data", "failed-rollback"):
        release.create(name, _OS_2)
        release.ask(f"upgrade {name} --to {_OS_3} --downtime --watch")
    release.ask("fault add failed-rollback step --order 7 --node 2")
    release.ask("task rollback failed-rollback --yes --watch", code=1)
    release.create("waiting-canary", _OS_2)
    release.ask(f"upgrade waiting-canary --to {_OS_3} --canary")
    release.kill("task watch waiting-canary", lambda: release.awaits_approval("waiting-canary"))


def make_snapshots(release: Release) -> None:
    """Create snapshots with saved cluster objects, in a repository that a rollback has made unsafe."""
    release.create("unsafe-repository", _OS_2)
    release.ask("snapshot create unsafe-repository --name older")
    release.ask(f"upgrade unsafe-repository --to {_OS_3} --downtime --watch")
    release.ask("snapshot create unsafe-repository --name newer")
    release.ask("task rollback unsafe-repository --yes --watch")


def main(commit: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder) / "home"
        make(Release(python_of(commit), home))
        FOLDER.mkdir(parents=True, exist_ok=True)
        with tarfile.open(FOLDER / f"{commit}.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=_anonymous)


def _anonymous(about: tarfile.TarInfo) -> tarfile.TarInfo:
    about.uid = about.gid = 0
    about.uname = about.gname = ""
    return about


if __name__ == "__main__":
    main(sys.argv[1])
