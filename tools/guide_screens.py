"""Record the terminal output that the guides show.

The tutorial uses a simulated cluster. The other scenes use real engines on the tests' hosts and Docker engine, and
require root. Temporary paths and the test registry's name are replaced in the screens.
"""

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
from tests.support.manual_samples import DOCS, list_printed_commands, write_sample
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.default_elasticsearch import TARGET, build_default_debs, open_enrolled_cluster
from tests.support.real_hosts.legacy_elasticsearch import URL as LEGACY_URL
from tests.support.real_hosts.legacy_elasticsearch import create_legacy_node
from tests.support.real_hosts.packages import build_all_packages
from tests.support.real_hosts.rack import BACKUPS, run_temporary_rack
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.terminal import TerminalSession, run_in_terminal

COLUMNS, ROWS = 100, 60
EXAMPLE_URL, EXAMPLE_CA = "https://node-1:9200", "root-ca.pem"
DATA = "/var/lib/opensearch"
_WARNING_STARTS = ("!", "Before the upgrade", "Afterward", "For information")
REHEARSAL_TIMEOUT_S = 1800  # a rehearsal prints nothing, and gets only idle CPU time


def capture_screen(state_dir: Path, command: str, *, code: int = 0) -> str:
    """Run a command in a terminal, and return its final screen."""
    with run_in_terminal(command.split(), state_dir, columns=COLUMNS, rows=ROWS) as session:
        return wait_for_final_screen(session, command, code=code)


def wait_for_final_screen(session: TerminalSession, command: str, *, code: int = 0) -> str:
    """Print and return a command's final screen. Exit if the command returns a different code."""
    actual_code = session.wait_for_exit()
    print(f"$ shardlift {command}\n{session.screen}\n", flush=True)
    if actual_code != code:
        raise SystemExit(f"`shardlift {command}` exited with code {actual_code} instead of {code}")
    return session.screen


def record_tutorial(state_dir: Path) -> None:
    capture_screen(state_dir, "cluster create books --driver sim --image opensearch:2.19.4 --nodes 3 --zones a,b,c")
    write_sample("tutorial.md", "check", capture_screen(state_dir, "check books --to 3.8 --canary"))
    capture_screen(state_dir, "upgrade books --to 3.8 --yes --watch")
    write_sample("tutorial.md", "status", capture_screen(state_dir, "status books"))


def move_data_to_own_disks(cluster: BooksCluster) -> None:
    """Give each node a data disk. Otherwise, the screens would show the disk usage of this machine."""
    rack = cluster.rack
    for host in cluster.hosts:
        rack.run(host, f"sudo systemctl disable -q --now opensearch && sudo mv {DATA} {DATA}.old")
        rack.kill(host)
        rack.add_data_disk(host, "20G")
    for host in cluster.hosts:
        rack.boot(host)
        rack.run(host, f"sudo cp -aT {DATA}.old {DATA} && sudo systemctl enable -q --now --no-block opensearch")
    cluster.wait_until_ready()


@contextmanager
def run_cluster(nodes: int) -> Iterator[BooksCluster]:
    """Start a secured cluster with one index and an empty snapshot repository."""
    with run_temporary_rack(nodes) as rack:
        cluster = open_small_cluster(rack, "opensearch", nodes)
        move_data_to_own_disks(cluster)
        os.environ["SHARDLIFT_SSH_CONFIG"] = str(rack.home / "ssh_config")
        index = {"settings": {"number_of_shards": 3, "number_of_replicas": min(1, nodes - 1)}}
        repository = {"type": "fs", "settings": {"location": BACKUPS}}
        cluster.request("PUT", "/books?wait_for_active_shards=all", index).raise_for_status()
        cluster.request("PUT", "/_snapshot/shardlift", repository).raise_for_status()
        yield cluster


def adopt_cluster(state_dir: Path, name: str, cluster: BooksCluster) -> None:
    capture_screen(state_dir, f"cluster adopt {name} {cluster.url} --user admin --ca {cluster.ca} --ssh ops@")


def record_cluster(state_dir: Path) -> None:
    """Run the README's three commands, and approve the canary at the prompt. Only the URL and the CA file differ."""
    with run_cluster(len(HOSTS)) as cluster:
        check, adopt, upgrade = (
            command.replace(EXAMPLE_URL, cluster.url).replace(EXAMPLE_CA, str(cluster.ca))
            for command in list_printed_commands(DOCS.parent / "README.md")
        )
        paragraphs = capture_screen(state_dir, check).split("\n\n")
        write_sample(
            "upgrade.md", "check", "\n\n".join(text for text in paragraphs if not text.startswith(_WARNING_STARTS))
        )
        write_sample("upgrade.md", "adopt", capture_screen(state_dir, adopt))
        with run_in_terminal(upgrade.split(), state_dir, columns=COLUMNS, rows=ROWS) as session:
            while b"press y" not in session.received and session.read(REHEARSAL_TIMEOUT_S):
                pass  # this also waits out the hold for the warnings
            prompt = session.wait_for_screen("press y")
            print(prompt, flush=True)
            session.send_keys("y")
            wait_for_final_screen(session, upgrade)
        write_sample("upgrade.md", "canary", prompt[prompt.rindex("◆ prod") :])
        capture_screen(state_dir, "status prod")


def record_recovery(state_dir: Path) -> None:
    """Record a rolling upgrade, in which a typo in the settings makes the second node fail."""
    with run_cluster(len(HOSTS)) as cluster:
        adopt_cluster(state_dir, "prod", cluster)
        capture_screen(state_dir, "upgrade prod --to 3.4 --no-rehearse --yes --watch --until approval")
        for host in HOSTS:
            cluster.rack.run(host, "echo 'http.compresion: true' | sudo tee -a /etc/opensearch/opensearch.yml")
        screen = capture_screen(state_dir, "task approve prod --watch", code=1)
        write_sample("recovery.md", "failure", screen[screen.index("✗ prod") :])


def record_single_node(state_dir: Path) -> None:
    with run_cluster(1) as cluster:
        adopt_cluster(state_dir, "shop", cluster)
        capture_screen(state_dir, "snapshot create shop")
        capture_screen(state_dir, "upgrade shop --to 3.4 --downtime --no-rehearse --yes --watch")
        write_sample("upgrade.md", "status", capture_screen(state_dir, "status shop"))


def record_compose(state_dir: Path) -> None:
    with run_docker_engine() as docker, create_temporary_project(docker, state_dir) as project:

        def capture(command: str) -> str:
            screen = capture_screen(state_dir, command)
            return screen.replace(str(project.directory), "/srv/shop").replace(f"{REGISTRY}/", "")

        os.environ |= docker.environment | {"SHARDLIFT_HELPER_IMAGE": HELPER}
        start_opensearch(project, "data")
        capture(f"cluster adopt shop --compose {project.directory} --user admin")
        screen = capture("check shop --to 3.5 --downtime")
        write_sample("compose.md", "check", select_paragraphs(screen, "compose.yaml (new)", ".env (new)", "Downtime  "))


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
        adopt_cluster(state_dir, "logs", cluster)
        screen = capture_screen(state_dir, f"check logs --to {TARGET}", code=3)
        write_sample("paths.md", "discovery", select_paragraphs(screen, "node_finds_cluster"))
        capture_screen(state_dir, "cluster forget logs")
    with run_temporary_rack(1) as rack:
        os.environ["SHARDLIFT_SSH_CONFIG"] = str(rack.home / "ssh_config")
        create_legacy_node(rack, state_dir)
        capture_screen(state_dir, f"cluster adopt prod {LEGACY_URL} --ssh ops@")
        screen = capture_screen(state_dir, f"check prod --to {TARGET} --downtime", code=3)
        write_sample("paths.md", "path", select_paragraphs(screen, "node_can_start", "index_compatible"))


def main() -> None:
    scenes = {
        "tutorial": record_tutorial,
        "cluster": record_cluster,
        "recovery": record_recovery,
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
