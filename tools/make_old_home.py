"""Record an earlier release's state directory: `make_old_home.py COMMIT` writes `tests/data/homes/COMMIT.tar.xz`.

The release's processes are killed in the middle of their work. `populate_state_dir` defines the state of each cluster,
and `tests/flows/store/test_earlier_state_dirs.py` resumes each one with the current code. The clusters exist only in
the archive, so its keys and passwords are not sensitive.
"""

import json
import os
import shlex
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

from earlier_release import ensure_release_python

from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.rolling_server import serve_rolling_cluster
from tests.support.clusters.rolling_state import RollingState

ROOT = Path(__file__).parents[1]
OUTPUT_DIR = ROOT / "tests" / "data" / "homes"
_STRATEGIES = ("auto", "in_place", "drain", "surge")
_TIMEOUT_S = 120
_OS_1 = "opensearch:1.3.20"
_OS_2 = "opensearch:2.19.4"
_OS_3 = "opensearch:3.4.0"
_TWO_HOPS = f"--via {_OS_1} --to {_OS_2} --yes"  # from Elasticsearch 7.10, whose indices both versions can read
_RUNNING_TASKS = 6  # one task per strategy, a second hop, and the first task of a group
_STEPS = 26  # finished sub-steps after which a cluster's third node starts
_FINISHED_STEPS_QUERY = """SELECT count(*) FROM step JOIN task ON task.id = step.task_id
WHERE step.status = 'SUCCESS' AND task.status = 'RUNNING' GROUP BY task_id"""
_IMPORT_SERVICE = "from shardlift.backends.composite import open_home_service\n"
# Only the web UI can start a group upgrade, so this script makes the same call.
_QUEUE_GROUP_SCRIPT = f"""
import asyncio
from shardlift.config.settings import Settings
from shardlift.model.requests import UpgradeRequest

async def queue():
    async with open_home_service(Settings()) as service:
        clusters = [await service.load_cluster(name) for name in ("group-1", "group-2")]
        await service.upgrades.enqueue(
            [UpgradeRequest(cluster.id, "{_OS_3}", batch_size=2, snapshot=True) for cluster in clusters]
        )

asyncio.run(queue())
"""
# Simulated indices have no documents, so this script makes the calls with which a rebuild saves a system index.
_SAVE_INDEX_SCRIPT = f"""
import asyncio
from dataclasses import replace
from shardlift.config.settings import Settings
from shardlift.jobs.operations import build_job
from shardlift.model import IndexBody, Rebuild
from shardlift.model.job import JobKind
from shardlift.model.system_indices import DocumentSet, IndexDocument, SavedIndex
from shardlift.store.encryption import Encryption
from shardlift.store.jobs import JobStore
from shardlift.store.saved_indices import SavedIndexJournal

async def save():
    async with open_home_service(Settings()) as service:
        cluster, encryption = await service.load_cluster("saved-index"), Encryption(service.settings.master_key_path)
        job = build_job(cluster, JobKind.REINDEX, service.backend.get_image("{_OS_3}").id, service.clock.now())
        rebuild = Rebuild(".kibana_1", ".kibana_1", 1024, uuid="index-uuid")
        await JobStore(service.store.database).add(replace(job, rebuilds=(rebuild,)))
        async with service.leases.hold(cluster.id) as lease:
            journal = SavedIndexJournal(service.store.database, lease, encryption, cluster.project_id, "cluster-uuid")
            await journal.save_page(".kibana_1", 1, [IndexDocument("config", '{{"theme": "dark"}}')])
            await journal.save_state(SavedIndex(IndexBody(".kibana_1"), False, DocumentSet("index-uuid", (1,), 1)))

asyncio.run(save())
"""
# A simulated cluster has no sandbox, so this script stores a finished comparison as the job runner does.
_SAVE_COMPARISON_SCRIPT = f"""
import asyncio
from dataclasses import replace
from shardlift.config.settings import Settings
from shardlift.jobs.operations import build_job
from shardlift.model.comparison import Change, Comparison, CopiedIndex, DataCoverage, Difference, Origin, Outcome
from shardlift.model.comparison import Source, Tally
from shardlift.model.defaults import ChangedDefault
from shardlift.model.job import JobKind, JobStatus
from shardlift.store.jobs import JobJournal, JobStore

DIFFERENCE = Difference(
    Change.FAILS, "a query fails", "1 hit", "HTTP 400", "rewrite the query",
    queries={{Origin.FILE: 1}}, indices=("index-1",), lines=(2,), sources={{Source.FILE: 1}},
)
OUTCOME = Outcome(
    copied=(CopiedIndex("index-1", 200, total_documents=500),),
    compared={{Origin.FILE: 3}},
    differences=(DIFFERENCE,),
    tallies={{Source.FILE: Tally(compared=3, different=1)}},
    coverage=DataCoverage(200, 500, 1, 1, complete=False, needs_snapshot=True),
    changed_defaults=(ChangedDefault("search.query.max_query_string_length", None, "32000"),),
)

async def save():
    async with open_home_service(Settings()) as service:
        cluster = await service.load_cluster("failed-comparison")
        comparison = Comparison(
            "{_OS_2}", "{_OS_3}", cluster.nodes[0].name, file_digest="0" * 64, fail_on=("application",),
            file_notes=("line 3 has an unused part",), file_path="queries.txt", is_node_requested=True,
        )
        job = build_job(cluster, JobKind.COMPARE, service.backend.get_image("{_OS_3}").id, service.clock.now())
        await JobStore(service.store.database).add(replace(job, comparison=comparison))
        async with service.leases.hold(cluster.id) as lease:
            journal = JobJournal(service.store.database, lease)
            await journal.record_job_comparison(job.id, replace(comparison, outcome=OUTCOME))
            await journal.end_job(job.id, JobStatus.SUCCESS)

asyncio.run(save())
"""
# The process dies after it has recorded its intent and the pending request, which a signal would rarely achieve.
_KILLED_CODE = 9
_KILL_AT_SWAP_SCRIPT = f"""
import os
from shardlift.cli.main import run
from shardlift.simulator.indices import SimIndices

SimIndices.replace = lambda *_: os._exit({_KILLED_CODE})
run("reindex unanswered-swap --for {_OS_3} --yes".split())
"""
# The process dies after the engine has accepted the restore, and before the policies of its indices are dealt with.
_KILL_IN_RESTORE_SCRIPT = f"""
import os
from shardlift.cli.main import run
from shardlift.restores.sequence import RestoreSequence

RestoreSequence.complete = lambda *_, **__: os._exit({_KILLED_CODE})
run("snapshot restore unfinished-restore older --rename restored-*".split())
"""
# Commands return at once, as with a server, so that their work stays undone.
_COMMAND_SCRIPT = """
import sys
from shardlift.cli.connection.session import Session
from shardlift.cli.main import run

Session.must_follow = lambda _, *, watch: watch
sys.exit(run(sys.argv[1:]))
"""
_AGE_SNAPSHOTS_STATEMENT = "UPDATE snapshot_request SET created_at = datetime(created_at, '-2 hours') WHERE task_id = ?"


class ReleaseRunner:
    """A runner for Shardlift commands with a given Python interpreter and state directory."""

    def __init__(self, python: str, home: Path) -> None:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")}
        self._environment = {**inherited, "SHARDLIFT_HOME": str(home)}
        self._python = python
        self.state_dir = home

    def run_python(self, *args: str, code: int = 0) -> bytes:
        result = subprocess.run([self._python, *args], env=self._environment, check=False, stdout=subprocess.PIPE)
        if result.returncode != code:
            raise SystemExit(f"{args} exited with code {result.returncode}: {result.stdout.decode()}")
        return result.stdout

    def run_command(self, line: str, code: int = 0) -> Any:
        return json.loads(self.run_python("-c", _COMMAND_SCRIPT, *shlex.split(line), "--json", code=code))

    def create_cluster(self, name: str, image: str, more: str = "--data 10MiB --indices 1 --speed 500") -> str:
        return str(
            self.run_command(f"cluster create {name} --driver sim --image {image} --zones a,b,c {more}")["cluster_id"]
        )

    def run_first_hop(self, name: str, options: str) -> None:
        """Run only the first upgrade of an upgrade path. Without a server, `task watch` does not start the next."""
        self.run_command(f"task watch {self.run_command(f'upgrade {name} {options}')['hops'][0]['task_id']}")

    def run_and_kill(self, line: str, condition: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + _TIMEOUT_S
        with subprocess.Popen([self._python, "-m", "shardlift", *line.split()], env=self._environment) as process:
            try:
                while not condition():
                    if time.monotonic() > deadline_s or process.poll() is not None:
                        raise SystemExit(f"`{line}` did not reach the point at which it is killed")
                    time.sleep(0.01)
            finally:
                process.kill()

    def has_enough_progress(self) -> bool:
        with closing(sqlite3.connect(self.state_dir / "shardlift.db")) as connection:
            done = [count for (count,) in connection.execute(_FINISHED_STEPS_QUERY)]
        return len(done) == _RUNNING_TASKS and max(done) >= _STEPS

    def read_wait(self, name: str) -> dict[str, Any]:
        return self.run_command(f"task show {name}")["waits"] or {}

    def is_awaiting_approval(self, name: str) -> bool:
        return self.read_wait(name).get("kind") == "approval"

    def make_reindex_predicate(self, cluster_id: str) -> Callable[[], bool]:
        """Return a function that reports whether the simulated cluster has started to copy an index."""
        (file,) = self.state_dir.glob(f"*/{cluster_id}.json")
        return lambda: bool(json.loads(file.read_text())["world"]["reindexing"])


def populate_state_dir(release: ReleaseRunner) -> None:
    """Create clusters with interrupted or pending work. Each cluster is named after its state."""
    release.create_cluster("failed-hop", "elasticsearch:7.10.2")
    release.run_command("fault add failed-hop step --order 7")
    release.run_command(f"upgrade failed-hop {_TWO_HOPS} --watch", code=1)
    release.create_cluster("blocked-hop", _OS_1)
    release.run_first_hop("blocked-hop", f"--to {_OS_3} --yes")
    usual = "--data 100MiB --speed 12"  # no task may end before the group has taken its snapshot
    release.create_cluster("second-hop", "elasticsearch:7.10.2", usual)
    release.run_first_hop("second-hop", _TWO_HOPS)
    for strategy in _STRATEGIES:
        name = strategy.replace("_", "-")
        release.create_cluster(name, _OS_2, f"--strategy {strategy} {usual}")
        release.run_command(f"upgrade {name} --to {_OS_3}")
    release.create_cluster("group-1", _OS_2, usual)
    release.create_cluster("group-2", _OS_2)
    release.run_python("-c", _IMPORT_SERVICE + _QUEUE_GROUP_SCRIPT)
    release.run_and_kill("serve --port 0", release.has_enough_progress)
    # The remaining clusters come last, because a server would finish the index rebuilds and poll the adopted cluster.
    large = "--data 1GiB --indices 1 --speed 200"
    is_copying = release.make_reindex_predicate(release.create_cluster("half-built", _OS_1, large))
    release.run_command(f"upgrade half-built --to {_OS_2} --watch")
    release.run_and_kill(f"reindex half-built --for {_OS_3} --yes", is_copying)
    is_copying = release.make_reindex_predicate(release.create_cluster("half-built-hop", _OS_1, large))
    release.run_and_kill(f"upgrade half-built-hop --to {_OS_3} --reindex --yes --watch", is_copying)
    release.create_cluster("unanswered-swap", _OS_1)
    release.run_command(f"upgrade unanswered-swap --to {_OS_2} --watch")
    release.run_python("-c", _KILL_AT_SWAP_SCRIPT, code=_KILLED_CODE)
    create_recovery_states(release)
    create_unsafe_repository(release)
    release.create_cluster("saved-index", _OS_2)
    release.run_python("-c", _IMPORT_SERVICE + _SAVE_INDEX_SCRIPT)
    create_dead_canary(release)
    create_failed_comparison(release)
    create_pending_upgrades(release)
    create_secret_commands(release)
    create_undecided_canaries(release)
    create_unfinished_restore(release)
    create_changed_window(release)
    key = release.run_command("key create --name reader --viewer")
    (release.state_dir / "read-only-token").write_text(key["token"])
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(3)])
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        release.run_command(f"cluster adopt spare-hosts {url}")
        release.run_command("host add spare-hosts spare-1.invalid --zone z1")
        release.run_command("host add spare-hosts spare-2.invalid --zone z2")


def create_recovery_states(release: ReleaseRunner) -> None:
    """Create rollback data, a rollback that failed with all nodes stopped, and a canary awaiting approval."""
    for name in ("rollback-data", "failed-rollback"):
        release.create_cluster(name, _OS_2)
        release.run_command(f"upgrade {name} --to {_OS_3} --downtime --watch")
    release.run_command("fault add failed-rollback step --order 7 --node 2")
    release.run_command("task rollback failed-rollback --yes --watch", code=1)
    release.create_cluster("waiting-canary", _OS_2)
    release.run_command(f"upgrade waiting-canary --to {_OS_3} --canary")
    release.run_and_kill("task watch waiting-canary", lambda: release.is_awaiting_approval("waiting-canary"))


def create_unsafe_repository(release: ReleaseRunner) -> None:
    """Create snapshots with saved cluster objects, in a repository that a rollback has made unsafe."""
    release.create_cluster("unsafe-repository", _OS_2)
    release.run_command("snapshot create unsafe-repository --name older")
    release.run_command(f"upgrade unsafe-repository --to {_OS_3} --downtime --watch")
    release.run_command("snapshot create unsafe-repository --name newer")
    release.run_command("task rollback unsafe-repository --yes --watch")


def create_dead_canary(release: ReleaseRunner) -> None:
    """Create a canary that has died during its wait for approval."""
    release.create_cluster("dead-canary", _OS_2)
    task = release.run_command(f"upgrade dead-canary --to {_OS_3} --canary --watch --until approval")
    release.run_command(f"fault add dead-canary dies --node {task['steps'][0]['node']}")
    release.run_and_kill(
        "task watch dead-canary", lambda: "canary_problem" in release.read_wait("dead-canary").get("evidence", ())
    )


def create_failed_comparison(release: ReleaseRunner) -> None:
    """Create a failed comparison, and an upgrade with every rule option that has claimed the cluster but not run."""
    release.create_cluster("failed-comparison", _OS_2)
    release.run_python("-c", _IMPORT_SERVICE + _SAVE_COMPARISON_SCRIPT)
    release.run_command("snapshot create failed-comparison")
    options = "--backup-check --load-check --batch-size 2 --ignore-rule known_faults"
    release.run_command(f"upgrade failed-comparison --to {_OS_3} {options}")


def create_pending_upgrades(release: ReleaseRunner) -> None:
    """Create a full-cluster restart, an upgrade with a snapshot and one with a system index rebuild. None has run."""
    for name, options in {"full-restart": "--downtime", "pending-snapshot": "--snapshot"}.items():
        release.create_cluster(name, _OS_2)
        release.run_command(f"upgrade {name} --to {_OS_3} {options}")
    release.create_cluster("system-indices", _OS_1)
    release.run_command(f"upgrade system-indices --to {_OS_3} --reindex --system-indices --yes")


def create_secret_commands(release: ReleaseRunner) -> None:
    """Create an upgrade path with passwords in its hook and its host command, which printed them and failed."""
    hook = "/bin/echo -u admin:hook-password {action} {node}"
    script = """/bin/sh -c 'echo "$@"; exit 1' sh -e ansible_become_password=command-password"""
    options = f"--via opensearch:3.3.2 --to {_OS_3} --no-canary --host-command {shlex.quote(script)}"
    with serve_rolling_cluster(RollingState(nodes=3, dedicated_masters=False)) as fake:
        release.run_command(f"cluster adopt secret-commands {fake.url}")
        release.run_command(f"cluster hook secret-commands --command {shlex.quote(hook)}")
        release.run_command(f"upgrade secret-commands {options} --yes --watch", code=1)


def create_undecided_canaries(release: ReleaseRunner) -> None:
    """Create a canary that a failed upgrade holds, and an approval that waits for a new snapshot."""
    release.create_cluster("held-canary", _OS_2)
    release.run_command("fault add held-canary step --order 11")
    release.run_command(f"upgrade held-canary --to {_OS_3} --canary --watch", code=1)
    release.create_cluster("pending-approval", _OS_2)
    task = release.run_command(f"upgrade pending-approval --to {_OS_3} --canary --watch --until approval")
    with closing(sqlite3.connect(release.state_dir / "shardlift.db")) as connection, connection:
        connection.execute(_AGE_SNAPSHOTS_STATEMENT, [task["task_id"]])
    before = release.read_wait("pending-approval")
    release.run_and_kill("task watch pending-approval", lambda: release.read_wait("pending-approval") != before)
    release.run_command("task approve pending-approval")


def create_unfinished_restore(release: ReleaseRunner) -> None:
    release.create_cluster("unfinished-restore", _OS_2)
    release.run_command("snapshot create unfinished-restore --name older")
    release.run_python("-c", _KILL_IN_RESTORE_SCRIPT, code=_KILLED_CODE)


def create_changed_window(release: ReleaseRunner) -> None:
    """Create an upgrade path between two hops. The first hop has run in a different window than the path's."""
    release.create_cluster("changed-window", "elasticsearch:7.10.2")
    path = release.run_command(f"upgrade changed-window {_TWO_HOPS} --window 'sun 03:00-04:00'")
    release.run_command("task policy changed-window --window 'mon-sun 00:00-24:00'")
    release.run_command(f"task watch {path['hops'][0]['task_id']}")


def main(commit: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        state_dir = Path(directory) / "home"
        populate_state_dir(ReleaseRunner(ensure_release_python(commit), state_dir))
        OUTPUT_DIR.mkdir(parents=True, exist_ok=True)
        with tarfile.open(OUTPUT_DIR / f"{commit}.tar.xz", "w:xz") as archive:
            archive.add(state_dir, ".", filter=_strip_ownership)


def _strip_ownership(about: tarfile.TarInfo) -> tarfile.TarInfo:
    about.uid = about.gid = 0
    about.uname = about.gname = ""
    return about


if __name__ == "__main__":
    main(sys.argv[1])
