"""Record the terminal output that the guides show.

The tutorial uses a simulated cluster. The other scenes use real engines on the tests' hosts and Docker engine, and
require root. Temporary paths and the test registry's name are replaced in the screens.
"""

from __future__ import annotations

import argparse
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.compose.docker_engine import REGISTRY, run_docker_engine
from tests.support.compose.examples import start_opensearch
from tests.support.compose.images import HELPER
from tests.support.compose.projects import create_temporary_project
from tests.support.engine.secured import ADMIN
from tests.support.manual_samples import write_sample
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.default_elasticsearch import TARGET, build_default_debs, open_enrolled_cluster
from tests.support.real_hosts.legacy_elasticsearch import URL as LEGACY_URL
from tests.support.real_hosts.legacy_elasticsearch import create_legacy_node
from tests.support.real_hosts.packages import build_all_packages
from tests.support.real_hosts.rack import BACKUPS, run_temporary_rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.terminal import run_in_terminal

COLUMNS, ROWS = 100, 60


def capture_screen(state_dir: Path, command: str, *, code: int = 0) -> str:
    """Run a command in a terminal, and return its final screen. Exit if it returns a different code."""
    with run_in_terminal(command.split(), state_dir, columns=COLUMNS, rows=ROWS) as session:
        actual_code = session.wait_for_exit()
    print(f"$ shardlift {command}\n{session.screen}\n", flush=True)
    if actual_code != code:
        raise SystemExit(f"`shardlift {command}` exited with code {actual_code} instead of {code}")
    return session.screen


def record_tutorial(state_dir: Path) -> None:
    capture_screen(state_dir, "cluster create books --driver sim --image opensearch:2.19.4 --nodes 3 --zones a,b,c")
    write_sample("tutorial.md", "check", capture_screen(state_dir, "check books --to 3.8 --canary"))
    capture_screen(state_dir, "snapshot create books")
    capture_screen(state_dir, "upgrade books --to 3.8 --backup-check --watch")
    write_sample("tutorial.md", "status", capture_screen(state_dir, "status books"))


@contextmanager
def run_adopted_cluster(state_dir: Path, name: str, nodes: int) -> Iterator[BooksCluster]:
    """Start a secured cluster with one index and a snapshot, and adopt it over SSH."""
    with run_temporary_rack(nodes) as rack:
        cluster = open_small_cluster(rack, "opensearch", nodes)
        os.environ["SHARDLIFT_SSH_CONFIG"] = str(rack.home / "ssh_config")
        index = {"settings": {"number_of_shards": 3, "number_of_replicas": min(1, nodes - 1)}}
        repository = {"type": "fs", "settings": {"location": BACKUPS}}
        cluster.request("PUT", "/books?wait_for_active_shards=all", index).raise_for_status()
        cluster.request("PUT", "/_snapshot/shardlift", repository).raise_for_status()
        capture_screen(state_dir, f"cluster adopt {name} {cluster.url} --user admin --ca {cluster.ca} --ssh ops@")
        capture_screen(state_dir, f"snapshot create {name}")
        yield cluster


def record_cluster(state_dir: Path) -> None:
    """Record a rolling upgrade, in which a typo in the settings makes the second node fail."""
    with run_adopted_cluster(state_dir, "prod", len(HOSTS)) as cluster:
        check = f"check {cluster.url} --to 3.4 --user admin --ca {cluster.ca}"
        write_sample("upgrade.md", "check", capture_screen(state_dir, check).replace(str(cluster.ca), "root-ca.pem"))
        capture_screen(state_dir, "upgrade prod --to 3.4 --snapshot --no-rehearse --watch --until approval")
        write_sample("upgrade.md", "canary", capture_screen(state_dir, "status prod"))
        for host in HOSTS:
            cluster.rack.run(host, "echo 'http.compresion: true' | sudo tee -a /etc/opensearch/opensearch.yml")
        write_sample("recovery.md", "failure", capture_screen(state_dir, "task approve prod --watch", code=1))


def record_single_node(state_dir: Path) -> None:
    with run_adopted_cluster(state_dir, "shop", 1):
        capture_screen(state_dir, "upgrade shop --to 3.4 --downtime --no-rehearse --watch")
        write_sample("single-node.md", "status", capture_screen(state_dir, "status shop"))


def record_compose(state_dir: Path) -> None:
    with run_docker_engine() as docker, create_temporary_project(docker, state_dir) as project:

        def capture(command: str) -> str:
            screen = capture_screen(state_dir, command)
            return screen.replace(str(project.directory), "/srv/shop").replace(f"{REGISTRY}/", "")

        os.environ |= docker.environment | {"SHARDLIFT_HELPER_IMAGE": HELPER}
        start_opensearch(project, "data")
        capture(f"cluster adopt shop --compose {project.directory} --user admin")
        write_sample("compose.md", "check", capture("check shop --to 3.5 --downtime"))


def select_paragraphs(screen: str, *markers: str) -> str:
    """Return the first paragraph that contains each marker."""
    paragraphs = screen.split("\n\n")
    return "\n\n".join(next(paragraph for paragraph in paragraphs if marker in paragraph) for marker in markers)


def record_elasticsearch(state_dir: Path) -> None:
    """Record the checks of a 7.17 node, and of three enrolled nodes."""
    build_default_debs()
    build_all_packages()
    with run_temporary_rack(len(HOSTS)) as rack:
        os.environ["SHARDLIFT_SSH_CONFIG"] = str(rack.home / "ssh_config")
        cluster = open_enrolled_cluster(rack)
        capture_screen(state_dir, f"cluster adopt logs {cluster.url} --user admin --ca {cluster.ca} --ssh ops@")
        screen = capture_screen(state_dir, f"check logs --to {TARGET}", code=3)
        write_sample("elasticsearch.md", "discovery", select_paragraphs(screen, "node_finds_cluster"))
        capture_screen(state_dir, "cluster forget logs")
    with run_temporary_rack(1) as rack:
        os.environ["SHARDLIFT_SSH_CONFIG"] = str(rack.home / "ssh_config")
        create_legacy_node(rack, state_dir)
        capture_screen(state_dir, f"cluster adopt prod {LEGACY_URL} --ssh ops@")
        screen = capture_screen(state_dir, f"check prod --to {TARGET} --downtime", code=3)
        write_sample("elasticsearch.md", "path", select_paragraphs(screen, "node_can_start", "index_compatible"))


def main() -> None:
    scenes = {
        "tutorial": record_tutorial,
        "cluster": record_cluster,
        "single-node": record_single_node,
        "compose": record_compose,
        "elasticsearch": record_elasticsearch,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scenes", nargs="+", choices=scenes, default=list(scenes))
    names = parser.parse_args().scenes
    for variable in [name for name in os.environ if name.startswith("SHARDLIFT_")]:
        del os.environ[variable]  # they could select a real server or database
    os.environ["SHARDLIFT_CLUSTER_PASSWORD"] = ADMIN[1]
    for name in names:
        with tempfile.TemporaryDirectory() as directory:
            scenes[name](Path(directory))


if __name__ == "__main__":
    main()
