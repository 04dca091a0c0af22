"""Compare the downtime of upgrading one real Compose node with `docker compose up -d` and with Shardlift.

Both images are already pulled. The client and the definition of downtime are the same as in `downtime.py`. Requires
root.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from statistics import median

import httpx

from benchmarks.downtime import index_documents, is_serving
from tests.support.compose.docker_engine import DockerEngine, run_docker_engine
from tests.support.compose.examples import NEW, OLD, start_opensearch
from tests.support.compose.images import HELPER
from tests.support.compose.projects import NAME, create_temporary_project, make_unverified_ssl_context
from tests.support.engine.secured import ADMIN

_PROBE_INTERVAL_S = 0.1
_TIMEOUT_S = 900
_SHARDLIFT = (sys.executable, "-m", "shardlift")
_UPGRADE_COMMANDS = {
    "up -d": (
        "sh",
        "-c",
        f"sed -i s/{OLD}/{NEW}/ .env && sed -i /compatibility/d compose.yaml && docker compose up -d",
    ),
    "Shardlift": (*_SHARDLIFT, "upgrade", NAME, "--to", NEW, "--downtime", "--no-rehearse", "--watch"),
}


def measure_downtime(docker: DockerEngine, command: tuple[str, ...], documents: int) -> float:
    """Run the upgrade and return the longest gap between two successful client requests, in seconds."""
    with (
        tempfile.TemporaryDirectory() as state_dir,
        create_temporary_project(docker, Path(state_dir)) as project,
        docker.join_container_network(),
        httpx.Client(
            base_url="https://127.0.0.1:9200", auth=ADMIN, verify=make_unverified_ssl_context(), timeout=120
        ) as client,
    ):
        start_opensearch(project, "data", '    ports: ["9200:9200"]\n')
        index_documents(client, documents)
        settings = {
            "SHARDLIFT_HOME": state_dir,
            "SHARDLIFT_HELPER_IMAGE": HELPER,
            "SHARDLIFT_CLUSTER_PASSWORD": ADMIN[1],
        }
        environment = os.environ | docker.environment | settings
        log = Path(state_dir) / "log"
        adopt = (*_SHARDLIFT, "cluster", "adopt", NAME, "--compose", str(project.directory), "--user", ADMIN[0])
        subprocess.run(adopt, env=environment, check=True, stdout=subprocess.DEVNULL)
        served_s = [time.monotonic()]
        deadline_s = time.monotonic() + _TIMEOUT_S
        with (
            log.open("wb") as output,
            subprocess.Popen(command, cwd=project.directory, env=environment, stdout=output, stderr=output) as process,
        ):
            while True:
                code = process.poll()
                if code or time.monotonic() > deadline_s:
                    process.kill()
                    raise SystemExit(f"the upgrade has failed: {log.read_text()[-3000:]}")
                if is_serving(client):
                    served_s.append(time.monotonic())
                    if code == 0:
                        break
                time.sleep(_PROBE_INTERVAL_S)
        if project.list_versions() != [NEW]:
            raise SystemExit(f"the node does not run {NEW}")
        return max(after - before for before, after in pairwise(served_s))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    results: dict[str, list[float]] = {name: [] for name in _UPGRADE_COMMANDS}
    with run_docker_engine() as docker:
        for name, command in list(_UPGRADE_COMMANDS.items()) * args.rounds:
            results[name].append(measure_downtime(docker, command, args.documents))
    for name, runs in results.items():
        print(f"{name:<12} {median(runs):6.1f} s   ({', '.join(f'{seconds:.1f}' for seconds in runs)})")
    print(f"ratio: {median(results['Shardlift']) / median(results['up -d']):.2f}")


if __name__ == "__main__":
    main()
