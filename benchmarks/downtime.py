"""Compare the downtime of upgrading one node on a real host with a plain script and with `--downtime`.

A client writes and searches ten times per second. The downtime is the longest gap between two successes. The two
methods alternate, and medians are reported. Uses the hosts of `make test-hosts` and requires root.

`--before COMMIT` compares that commit with this one instead. The host then runs on an ext4 image, because the usual
test hosts ignore flushes.
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from statistics import median

import httpx

from benchmarks.hosts import PROGRAM, TARGET, by_shardlift, profile_task
from tests.support.engine.secured import ADMIN
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.earlier_releases import install_earlier_release
from tests.support.real_hosts.rack import run_temporary_rack
from tests.support.real_hosts.small_cluster import open_small_cluster

_PROBE_INTERVAL_S = 0.1
_TIMEOUT_S = 900
_BATCH = 5000
# The baseline script saves no rollback data and runs no checks. It deletes the old jvm.options, with which the new
# version would not start.
_SCRIPT = f"""
set -e
sudo apt-get -qq update
sudo apt-get -qqy --download-only install opensearch={TARGET}
sudo systemctl stop opensearch
sudo rm /etc/opensearch/jvm.options
sudo DEBIAN_FRONTEND=noninteractive apt-get -qqy -o Dpkg::Options::=--force-confold \\
    -o Dpkg::Options::=--force-confmiss install opensearch={TARGET}
sudo systemctl start opensearch
"""


def prepare_command(books: BooksCluster, directory: Path, program: str | None) -> list[str]:
    """Return the command that upgrades the node with this Shardlift executable, or with the script if it is None."""
    if program is None:
        return ["ssh", "-F", f"{books.rack.home}/ssh_config", books.hosts[0], _SCRIPT]
    return by_shardlift(books, directory, "--downtime", "--no-rehearse", program=program)


def index_documents(client: httpx.Client, documents: int) -> None:
    client.put("/library", json={"settings": {"number_of_shards": 3, "number_of_replicas": 0}}).raise_for_status()
    for first in range(0, documents, _BATCH):
        lines = "".join(f'{{"index":{{}}}}\n{{"text":"book {at}"}}\n' for at in range(first, first + _BATCH))
        client.post("/library/_bulk", content=lines, headers={"content-type": "application/x-ndjson"})
    client.post("/library/_flush").raise_for_status()


def is_serving(client: httpx.Client) -> bool:
    try:
        response = client.get("/library/_search?size=1&allow_partial_search_results=false")
        return response.is_success and client.post("/library/_doc", json={"text": "probe"}).is_success
    except httpx.HTTPError:
        return False


def measure_downtime(books: BooksCluster, program: str | None, documents: int) -> dict[str, float]:
    """Run the upgrade and return the downtime and the duration of each Shardlift sub-step, in seconds."""
    tls = make_client_ssl_context(books.ca)
    with (
        tempfile.TemporaryDirectory() as directory,
        httpx.Client(base_url=books.url, auth=ADMIN, verify=tls, timeout=120) as client,
    ):
        index_documents(client, documents)
        command = prepare_command(books, Path(directory), program)
        log = Path(directory) / "log"
        served_s = list[float]()
        start_s = time.monotonic()
        with log.open("wb") as out, subprocess.Popen(command, stdout=out, stderr=out) as process:
            while True:
                code = process.poll()
                if code or time.monotonic() > start_s + _TIMEOUT_S:
                    process.kill()
                    raise SystemExit(f"the upgrade has failed: {log.read_text()[-3000:]}")
                if is_serving(client):
                    served_s.append(time.monotonic())
                    if code == 0:
                        break
                time.sleep(_PROBE_INTERVAL_S)
        if client.get("/").json()["version"]["number"] != TARGET:
            raise SystemExit(f"the node does not run {TARGET}")
        parts_s = {} if program is None else profile_task(time.monotonic() - start_s, program)
        return {"downtime": max(after - before for before, after in pairwise(served_s)), **parts_s}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--before", metavar="COMMIT", help="compare with this commit instead of the script")
    args = parser.parse_args()
    baseline = args.before or "script"
    earlier = f"{install_earlier_release(args.before)}/.venv/bin/shardlift" if args.before else None
    programs = {baseline: earlier, "current": PROGRAM}
    results: dict[str, list[float]] = defaultdict(list)
    with run_temporary_rack(1) as rack:
        for method in [*programs] * args.rounds:
            books = open_small_cluster(rack, "opensearch", 1)
            if args.before:
                rack.move_to_ext4(books.hosts[0])
                books.wait_until_ready()
            parts_s = measure_downtime(books, programs[method], args.documents)
            print(f"{method}: down for {parts_s['downtime']:.1f} s, load average {os.getloadavg()[0]:.1f}", flush=True)
            for part, took_s in parts_s.items():
                results[f"{method}: {part}"].append(took_s)
    for name, runs in results.items():
        print(f"{name:<50} {median(runs):6.1f} s   ({', '.join(f'{seconds:.1f}' for seconds in runs)})")
    print(f"ratio: {median(results['current: downtime']) / median(results[f'{baseline}: downtime']):.2f}")


if __name__ == "__main__":
    main()
