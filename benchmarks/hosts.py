"""Compare upgrades of the same secured cluster on real hosts by a script, an Ansible playbook and Shardlift.

`rolling_upgrade.sh` and `rolling_upgrade.yml` follow the documented procedure. A client writes and searches
throughout. There are two clusters: one with 1 KB documents, and a small one that also has an index without replicas.
The methods alternate, and medians are reported. `--rehearse-indices` only times the rehearsal of a single node. Uses
the hosts of `make test-hosts` and requires root.
"""

import argparse
import asyncio
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from statistics import fmean, median

import httpx
from rich.console import Console
from rich.table import Table

from shardlift.demo.client import ClusterClient
from shardlift.demo.probe import Probe
from shardlift.demo.verification import verify_probe_writes
from shardlift.model import SubStep
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.books import HOSTS, BooksCluster, open_books_cluster
from tests.support.real_hosts.rack import Rack, get_default_rack, get_host_address, run_temporary_rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import ensure_repository

TARGET = "3.4.0"
_BIN = Path(sys.executable).parent
# To measure a different release, set this variable to its executable.
PROGRAM = os.environ.get("BENCH_PROGRAM", str(_BIN / "shardlift"))
_POLL_INTERVAL_S = 0.25
_BATCH = 5000
_OUTSIDE_TASK = "before and after the task"
_REHEARSAL_RESULT_FILE = "/run/shardlift-rehearsed-opensearch.service"
_REHEARSAL_DURATION = re.compile(
    r"rehearsing the start with \S+(?: \(.*\))?: (?:(\d+) min ?)?(?:([\d.]+) s)?$", re.MULTILINE
)


@dataclass(frozen=True, slots=True)
class UpgradeMeasurement:
    """The measurements of one upgrade.

    `downtime_s`: how long each node was unreachable.
    `parts_s`: Shardlift's time by phase.
    `rehearsals_s`: the duration of the longest rehearsal. All rehearsals start at the same time.
    `rehearsals`: their number, over all hosts.
    """

    wall_s: float
    downtime_s: tuple[float, ...]
    sent: int
    failed_at_first: int
    failed: int
    lost: int
    sent_bytes: int
    parts_s: Mapping[str, float] = field(default_factory=dict)
    rehearsals_s: float = 0.0
    rehearsals: int = 0


@dataclass(frozen=True, slots=True)
class Dataset:
    """The test data of a cluster. `used` maps each index that the client uses to its replica count."""

    documents: int
    size_bytes: int
    used: Mapping[str, int]


def load_dataset(books: BooksCluster, dataset: Dataset) -> None:
    """Create the indices and bulk-load the documents into an index with one replica."""
    for name, replicas in {"library": 1, **dataset.used}.items():
        settings = {"settings": {"number_of_shards": 3 if replicas else 1, "number_of_replicas": replicas}}
        books.request("PUT", f"/{name}?wait_for_active_shards=all", settings).raise_for_status()
    tls = make_client_ssl_context(books.ca)
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=tls, timeout=120) as client:
        for first in range(0, dataset.documents, _BATCH):
            texts = (os.urandom(dataset.size_bytes // 2).hex() for _ in range(_BATCH))
            lines = "".join(f'{{"index":{{}}}}\n{{"text":"{text}"}}\n' for text in texts)
            client.post("/library/_bulk", content=lines, headers={"content-type": "application/x-ndjson"})
            print(f"\r{first + _BATCH:,} documents", end="", file=sys.stderr)
        client.post("/library/_flush")
    print(file=sys.stderr)


def get_peer_urls() -> dict[str, str]:
    """Map each host to the URL of a node that responds while the host is down."""
    peers = zip(HOSTS, (*HOSTS[1:], HOSTS[0]), strict=True)
    return {name: f"https://{get_host_address(peer)}:9200" for name, peer in peers}


def by_script(books: BooksCluster, directory: Path) -> list[str]:
    """Write curl's configuration, and return the command that runs the upgrade script."""
    (directory / "curlrc").write_text(f'cacert = "{books.ca}"\nuser = "{ADMIN[0]}:{ADMIN[1]}"\n')
    variables = [f"CURL_CONFIG={directory}/curlrc", f"SSH_CONFIG={books.rack.home}/ssh_config"]
    nodes = [f"{name}={url}" for name, url in get_peer_urls().items()]
    return ["env", *variables, str(Path(__file__).with_name("rolling_upgrade.sh")), TARGET, *nodes]


def by_playbook(books: BooksCluster, directory: Path) -> list[str]:
    """Write the Ansible inventory and return the command that runs the upgrade playbook."""
    variables = {
        "ansible_ssh_common_args": f"-F {books.rack.home}/ssh_config",
        "ansible_python_interpreter": "/usr/bin/python3",
        "user": ADMIN[0],
        "password": ADMIN[1],
        "version": TARGET,
    }
    hosts = {name: {"other": url} for name, url in get_peer_urls().items()}
    local = {"localhost": {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}}
    inventory = {"all": {"hosts": hosts, "vars": variables}, "ungrouped": {"hosts": local}}
    (directory / "hosts.json").write_text(json.dumps(inventory))
    playbook = Path(__file__).with_name("rolling_upgrade.yml")
    return [str(_BIN / "ansible-playbook"), "-i", str(directory / "hosts.json"), "-l", ",".join(HOSTS), str(playbook)]


def by_shardlift(books: BooksCluster, directory: Path, *options: str, program: str = PROGRAM) -> list[str]:
    """Adopt the cluster, and return the command that upgrades it."""
    os.environ |= {
        "SHARDLIFT_HOME": str(directory / "home"),
        "SHARDLIFT_CLUSTER_PASSWORD": UPGRADE_ACCOUNT[1],
        "SHARDLIFT_SSH_CONFIG": f"{books.rack.home}/ssh_config",
    }
    ensure_repository(books)
    access = ("--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca), "--ssh", "ops@")
    subprocess.run([program, "cluster", "adopt", "books", books.url, *access], stdout=subprocess.DEVNULL, check=True)
    return [program, "upgrade", "books", "--to", f"opensearch:{TARGET}", "--no-canary", "--watch", *options]


def without_rehearsal(books: BooksCluster, directory: Path) -> list[str]:
    return by_shardlift(books, directory, "--no-rehearse")


def without_snapshot(books: BooksCluster, directory: Path) -> list[str]:
    return by_shardlift(books, directory, "--no-snapshot")


def read_sent_bytes(books: BooksCluster) -> int:
    """Return how many bytes the hosts have sent to each other and to this machine."""
    lines = books.rack.read_network_statistics().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.split(":")[0].strip() in HOSTS)


async def measure_node_downtime(url: str, stop: asyncio.Event) -> float:
    """Poll a node until the event is set, and return how many seconds it was unreachable."""
    down_s = 0.0
    async with httpx.AsyncClient(verify=False, timeout=2) as client:  # noqa: S501  (only a liveness probe)
        while not stop.is_set():
            start_s = time.monotonic()
            try:
                is_up = (await client.get(url, auth=ADMIN)).is_success
            except httpx.HTTPError:
                is_up = False
            await asyncio.sleep(max(0.0, _POLL_INTERVAL_S - (time.monotonic() - start_s)))
            down_s += 0.0 if is_up else time.monotonic() - start_s
    return down_s


async def measure_upgrade(books: BooksCluster, dataset: Dataset, command: list[str], log: Path) -> UpgradeMeasurement:
    """Run and measure the upgrade command while a client writes and searches."""
    urls = [f"https://{get_host_address(name)}:9200" for name in HOSTS]
    async with ClusterClient(urls, login=ADMIN, tls=make_client_ssl_context(books.ca)) as client:
        probe = Probe(client, list(dataset.used))
        stop = asyncio.Event()
        running = asyncio.create_task(probe.run(stop))
        watching = [asyncio.create_task(measure_node_downtime(url, stop)) for url in urls]
        await probe.warm.wait()
        before = read_sent_bytes(books)
        start_s = time.monotonic()
        with log.open("wb") as out:
            process = await asyncio.create_subprocess_exec(*command, stdout=out, stderr=out)
            code = await process.wait()
        wall_s = time.monotonic() - start_s
        moved = read_sent_bytes(books) - before
        stop.set()
        await running
        if code != 0:
            raise RuntimeError(f"the upgrade exited with code {code}")
        verified = await verify_probe_writes(client, urls, probe)
    tallies = probe.writes, probe.searches
    return UpgradeMeasurement(
        wall_s=wall_s,
        downtime_s=tuple([await task for task in watching]),
        sent=sum(stats.sent for stats in tallies),
        failed_at_first=sum(stats.connections_refused + stats.first_try_failed for stats in tallies),
        failed=sum(stats.failed for stats in tallies),
        lost=len(verified.lost),
        sent_bytes=moved,
    )


def profile_task(wall_s: float, program: str = PROGRAM) -> dict[str, float]:
    """Return the seconds spent in each sub-step (summed over all nodes), between sub-steps, and outside the task."""
    listed = [program, "task", "list", "books", "--json"]
    (task,) = json.loads(subprocess.run(listed, stdout=subprocess.PIPE, check=True).stdout)["tasks"]

    def compute_duration_s(begin: str, end: str) -> float:
        return (datetime.fromisoformat(end) - datetime.fromisoformat(begin)).total_seconds()

    task_s = compute_duration_s(task["created_at"], task["ended_at"])
    steps: dict[str, float] = defaultdict(float)
    for row in task["steps"]:
        steps[f"{row['order']} {row['name']}"] += compute_duration_s(row["begin"], row["end"])
    return {_OUTSIDE_TASK: wall_s - task_s, **steps, "between sub-steps": task_s - sum(steps.values())}


def run_upgrade(
    books: BooksCluster, prepare: Callable[[BooksCluster, Path], list[str]], content: Dataset
) -> UpgradeMeasurement:
    """Reset the cluster, load the test data and measure one upgrade."""
    books.ensure_pristine()
    load_dataset(books, content)
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        try:
            result = asyncio.run(measure_upgrade(books, content, prepare(books, directory), directory / "log"))
        except RuntimeError as error:
            sys.exit(f"{error}: {(directory / 'log').read_text()[-3000:]}")
        details = f"a node away for {fmean(result.downtime_s):.1f} s, {result.sent_bytes / 2**20:.0f} MiB sent"
        print(f"{prepare.__name__}: {result.wall_s:.0f} s, {details}", file=sys.stderr)
        if prepare in (by_script, by_playbook):
            return result
        log = (directory / "log").read_text()
        longest_s, count = parse_longest_rehearsal_s(log), len(_REHEARSAL_DURATION.findall(log))
        if prepare is by_shardlift and not longest_s:
            sys.exit(f"The output contains no rehearsal duration: {log[:3000]}")
        return replace(result, parts_s=profile_task(result.wall_s), rehearsals_s=longest_s, rehearsals=count)


def parse_longest_rehearsal_s(log: str) -> float:
    took = _REHEARSAL_DURATION.findall(log)
    return max((60 * float(minutes or 0) + float(seconds or 0) for minutes, seconds in took), default=0.0)


def compute_rehearsal_ratio(result: UpgradeMeasurement) -> float:
    """Return the duration of the longest rehearsal relative to the mean duration of a node start."""
    start = f"{SubStep.NODE_START.value} {SubStep.NODE_START.title}"
    return result.rehearsals_s / (result.parts_s[start] / len(HOSTS)) if result.rehearsals_s else 0.0


def print_results(title: str, results: Mapping[str, Sequence[UpgradeMeasurement]]) -> None:
    """Print the medians and their ratios to the first method. Failures are summed, so that none is hidden."""
    table = Table("", *results, title=title)
    metrics: dict[str, Callable[[UpgradeMeasurement], float]] = {
        "wall, s": lambda run: run.wall_s,
        "task only, s": lambda run: run.wall_s - run.parts_s.get(_OUTSIDE_TASK, 0.0),
        "rehearsals, s": lambda run: run.rehearsals_s,
        "rehearsals per host": lambda run: run.rehearsals / len(HOSTS),
        "downtime per node, s": lambda run: fmean(run.downtime_s),
        "sent by the hosts, MiB": lambda run: run.sent_bytes / 2**20,
        "requests": lambda run: run.sent,
        "failed at the first try": lambda run: run.failed_at_first,
    }
    for name, value in metrics.items():
        medians = {method: median(map(value, runs)) for method, runs in results.items()}
        base = next(iter(medians.values()))
        table.add_row(
            name,
            *(
                f"{median_value:,.1f}{f' ({median_value / base:.2f})' if base else ''}"
                for median_value in medians.values()
            ),
        )
    ratios = (median(map(compute_rehearsal_ratio, runs)) for runs in results.values())
    table.add_row("rehearsal time / start time", *(f"{ratio:.1f}" if ratio else "" for ratio in ratios))
    table.add_row("failed after retries", *(str(sum(run.failed for run in runs)) for runs in results.values()))
    table.add_row("lost writes", *(str(sum(run.lost for run in runs)) for runs in results.values()), end_section=True)
    for part in dict.fromkeys(part for runs in results.values() for part in runs[0].parts_s):
        spent = ([run.parts_s[part] for run in runs if run.parts_s] for runs in results.values())
        table.add_row(f"{part}, s", *(f"{median(values):.1f}" if values else "" for values in spent))
    Console(highlight=False, width=None if sys.stdout.isatty() else 120).print(table)


def time_rehearsals(rack: Rack, counts: Sequence[int], rounds: int) -> None:
    """Print the rehearsal duration of one node for each index count.

    Each index has 50 unique fields and no started shard.
    """
    books = open_small_cluster(rack, "opensearch", 1)
    limit = {"persistent": {"cluster.max_shards_per_node": 2 * max(counts)}}
    books.request("PUT", "/_cluster/settings", limit).raise_for_status()

    def create_index(number: int) -> None:
        fields = {f"field_{number}_{item}": {"type": "keyword"} for item in range(50)}
        settings = {"number_of_replicas": 0, "routing.allocation.enable": "none"}
        body = {"settings": settings, "mappings": {"properties": fields}}
        client.put(f"/index-{number}?wait_for_active_shards=0&cluster_manager_timeout=5m", json=body).raise_for_status()

    tls = make_client_ssl_context(books.ca)
    created = 0
    with (
        httpx.Client(base_url=books.url, auth=ADMIN, verify=tls, timeout=300) as client,
        tempfile.TemporaryDirectory() as directory,
    ):
        by_shardlift(books, Path(directory))
        check = [PROGRAM, "check", "books", "--to", f"opensearch:{TARGET}", "--rehearse", "--json"]
        for count in sorted(counts):
            with ThreadPoolExecutor(8) as threads:
                list(threads.map(create_index, range(created, count)))
            created = count
            size = rack.run(HOSTS[0], "sudo du -sk /var/lib/opensearch/nodes/0/_state").split()[0]
            print(f"{count:,} indices, {int(size):,} KiB of metadata")
            for _ in range(rounds):
                rack.run(HOSTS[0], f"sudo rm -f {_REHEARSAL_RESULT_FILE}")
                done = subprocess.run(check, capture_output=True, text=True, check=False)
                findings = [item for item in json.loads(done.stdout)["findings"] if item["rule"] == "target_starts"]
                if any("will change" not in item["reason"] for item in findings):
                    sys.exit(f"the sandbox did not start with the metadata: {findings}")
                start_s = rack.run(HOSTS[0], f"sudo sed -n 's/^seconds.//p' {_REHEARSAL_RESULT_FILE}").strip()
                print(
                    f"  the rehearsal took {parse_longest_rehearsal_s(done.stderr):.0f} s (node startup: {start_s} s)"
                )


def main() -> None:
    methods = {
        "script": by_script,
        "playbook": by_playbook,
        "shardlift": by_shardlift,
        "no-rehearse": without_rehearsal,
        "no-snapshot": without_snapshot,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=100_000, help="documents of 1 KB in the larger cluster")
    parser.add_argument("--clusters", nargs="+", choices=("larger", "small"), default=("larger", "small"))
    parser.add_argument("--ways", nargs="+", choices=methods, default=list(methods))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rehearse-indices", nargs="+", type=int, metavar="COUNT", help="index counts, such as 5 1000")
    args = parser.parse_args()
    datasets = {
        "larger": Dataset(args.documents, 1000, {"books": 1}),
        "small": Dataset(20_000, 20, {"books": 1, "notes": 0}),
    }
    with ExitStack() as stack:
        rack = get_default_rack()
        if rack.is_running:
            stack.enter_context(rack.join_host_network())
        else:
            rack = stack.enter_context(run_temporary_rack(len(HOSTS)))
        if args.rehearse_indices:
            time_rehearsals(rack, args.rehearse_indices, args.rounds)
            return
        books = open_books_cluster(rack)
        for dataset in map(datasets.__getitem__, args.clusters):
            results: dict[str, list[UpgradeMeasurement]] = defaultdict(list)
            for method in args.ways * args.rounds:
                results[method].append(run_upgrade(books, methods[method], dataset))
            print_results(f"{dataset.documents:,} documents of {dataset.size_bytes} bytes", results)


if __name__ == "__main__":
    main()
