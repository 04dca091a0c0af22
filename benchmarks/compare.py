"""Time a comparison of OpenSearch 2.19.4 and 3.4.0 on a real host, relative to its two engine starts.

The cluster has ten indices with different mappings. The command runs a second time with ten times the documents. No
server is running, so the command's process does all of Shardlift's work. Uses the hosts of `make test-hosts`.

Before that, a subprocess parses slow logs of 10 MB and 100 MB, built from recorded entries with varied values and
fields.
"""

import argparse
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts import shop
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.rack import run_temporary_rack
from tests.support.real_hosts.small_cluster import TARGETS, open_small_cluster

_INDICES = 10
_FIELDS = ("title", "tag")
_LOGS = Path(__file__).parents[1] / "tests/data/slow_logs"
_READ_LOG = """
import pathlib, sys
from shardlift.cli.options.query_file import read_query_file
read_query_file(pathlib.Path(sys.argv[1]))
print(pathlib.Path("/proc/self/status").read_text())
"""


def measure_comparison(state_dir: Path) -> tuple[float, float, float, int]:
    """Run a comparison and return (total seconds, seconds for both engine starts, peak MiB, query count)."""
    log = state_dir / "host-commands" / "ssh.log"
    output = state_dir / "output"
    log.unlink(missing_ok=True)
    argv = [sys.executable, "-m", "shardlift", "compare", "books", "--to", TARGETS["opensearch"], "--json"]
    start_s = time.monotonic()
    with output.open("wb") as out:
        _, _, usage = os.wait4(subprocess.Popen(argv, stdout=out).pid, 0)
    took_s = time.monotonic() - start_s
    result = json.loads(output.read_text())
    if result.get("status") != "SUCCESS" or len(result["copied"]) != _INDICES:
        raise SystemExit(f"the comparison has failed: {result}")
    commands = map(json.loads, log.read_text().splitlines())
    starts_s = sum(entry["took_s"] for entry in commands if "sandbox-start" in entry["command"])
    return took_s, starts_s, usage.ru_maxrss / 1024, sum(result["compared"].values())


def measure_slow_log(megabytes: int) -> None:
    entries = [
        line for file in sorted(_LOGS.iterdir()) for line in file.read_text().splitlines() if "terms" not in line
    ]
    with tempfile.NamedTemporaryFile() as log:
        for number, entry in enumerate(itertools.cycle(entries)):
            if log.tell() >= megabytes * 10**6:
                break
            log.write(f"{entry}\n".replace("say", f"say{number}").replace("pages", f"pages{number}").encode())
        log.flush()
        start_s = time.monotonic()
        status = subprocess.check_output([sys.executable, "-c", _READ_LOG, log.name], text=True)
    peak_mib = int(status.partition("VmHWM:")[2].split()[0]) / 1024
    print(f"a slow log of {megabytes} MB: {time.monotonic() - start_s:.1f} s, {peak_mib:.0f} MiB")


def add_documents(books: BooksCluster, documents: int) -> None:
    goods = [{name: product[name] for name in _FIELDS} for product in shop.generate_products(documents)]
    for number in range(_INDICES):
        shop.index_documents(books, f"shop{number}", goods)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=2000, help="initial number of documents per index")
    args = parser.parse_args()
    for megabytes in (10, 100):
        measure_slow_log(megabytes)
    with run_temporary_rack(1) as rack, tempfile.TemporaryDirectory() as state_dir:
        books = open_small_cluster(rack, "opensearch", 1, build_role(EngineKind.OPENSEARCH, samples=True))
        for number in range(_INDICES):
            fields = {"title": shop.SHOP["title"], "tag": {"type": "keyword", "ignore_above": 100 + number}}
            shop.create_index(books, f"shop{number}", fields)
        os.environ.update(SHARDLIFT_HOME=state_dir, SHARDLIFT_SSH_CONFIG=f"{rack.home}/ssh_config")
        os.environ.update(SHARDLIFT_CLUSTER_PASSWORD=UPGRADE_ACCOUNT[1])
        access = ("--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca), "--ssh", "ops@")
        subprocess.run([sys.executable, "-m", "shardlift", "cluster", "adopt", "books", books.url, *access], check=True)
        for times, added_factor in ((1, 1), (10, 9)):
            add_documents(books, args.documents * added_factor)
            took_s, starts_s, mib, queries = measure_comparison(Path(state_dir))
            print(
                f"{_INDICES * args.documents * times:,} documents, {queries} queries: {took_s:.1f} s versus "
                f"{starts_s:.1f} s for two starts ({took_s / starts_s:.2f}); {mib:.0f} MiB"
            )


if __name__ == "__main__":
    main()
