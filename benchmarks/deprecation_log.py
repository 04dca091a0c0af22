"""Measure the time and memory to read a deprecation log at the size limit, and one of ten times that size.

Each measurement is a new process, which runs the host agent's function on this machine and summarizes its output. The
logs repeat recorded entries, each with a different client, which is what makes real logs large.
"""

import itertools
import json
import resource
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

from shardlift.engine_logs.deprecations.reading import LOG_BYTES_MAX, summarize_log_file
from shardlift.hosts.agent.node import assemble_script

_RECORDED = Path(__file__).parents[1] / "tests/data/deprecation_logs/elasticsearch-8.19.21.json"
_ROUNDS = 15
_READ = 'as_engine() { "$@"; }\nprint_deprecation_log'


def write_log(path: Path, size_bytes: int) -> Path:
    entries = [json.loads(line) for line in _RECORDED.read_text().splitlines()]
    with path.open("w") as file:
        for number, entry in enumerate(itertools.cycle(entries)):
            if file.tell() >= size_bytes:
                break
            file.write(json.dumps(entry | {"elasticsearch.http.request.x_opaque_id": f"shop-{number:05}"}) + "\n")
    return path


def measure(path: Path) -> tuple[float, float]:
    """Return the elapsed milliseconds, and the peak memory in MiB of this process or any of its children."""
    script = assemble_script("deprecation_log").decode() + _READ
    start_s = time.perf_counter()
    output = subprocess.check_output(["sh", "-c", script], input=f"{path}\n".encode())
    log = summarize_log_file(output, b"", datetime.fromtimestamp(0, UTC))
    elapsed_ms = (time.perf_counter() - start_s) * 1000
    assert log.uses, "the log was not understood"
    peak_kib = max(resource.getrusage(who).ru_maxrss for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return elapsed_ms, peak_kib / 1024


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, ProcessPoolExecutor(1, max_tasks_per_child=1) as processes:
        paths = [write_log(Path(directory, f"{times}_deprecation.json"), times * LOG_BYTES_MAX) for times in (1, 10)]
        results = list(processes.map(measure, paths * _ROUNDS))
    for column, label in enumerate(("time, ms", "peak memory, MiB")):
        small, large = (statistics.median(result[column] for result in results[first::2]) for first in (0, 1))
        print(f"{label}: {small:.1f} at the limit, {large:.1f} at ten times the limit, ratio {large / small:.2f}")


if __name__ == "__main__":
    main()
