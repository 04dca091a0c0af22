"""Record a Compose project with rollback data: `make_old_compose_project.py COMMIT`. Needs root.

The release upgrades the fake engine on a private Docker engine. `tests/data/compose/COMMIT.tar.xz` then contains:

    state/       Shardlift's state directory, with the record of the upgrade
    shop/        the project's files
    original/    the same files before the upgrade
    volume/      the node's data volume, with the rollback data. The saved image is too large, and is left out

`tests/flows/hosts/test_earlier_compose_projects.py` reads it.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.compose.docker_engine import run_docker_engine
from tests.support.compose.earlier_release import RECORDINGS, upgrade_with_earlier_release
from tests.support.compose.examples import DASHBOARDS_SERVICE, start_fake_node
from tests.support.compose.images import HELPER
from tests.support.compose.projects import NAME, OWNER, SampleProject

# The recording contains absolute paths. In a private mount namespace, they are the same on every machine.
_ROOT = Path("/srv")
_UNSHARE = ("unshare", "--mount", "sh", "-ec", f'mount -t tmpfs tmpfs {_ROOT} && exec "$@"', "sh")
_UNSHARED = "--unshared"


def record_project(commit: str) -> None:
    with run_docker_engine() as docker:
        os.environ |= docker.environment | {"SHARDLIFT_HELPER_IMAGE": HELPER, "SHARDLIFT_CLUSTER_LEASE_S": "60"}
        project = SampleProject(docker, _ROOT / NAME, _ROOT / "state")
        project.directory.mkdir()
        os.chown(project.directory, OWNER, OWNER)
        start_fake_node(project, DASHBOARDS_SERVICE)
        shutil.copytree(project.directory, _ROOT / "original")
        upgrade_with_earlier_release(project, commit)
        project.run_compose("stop")
        volume = docker.run("volume", "inspect", "--format", "{{.Mountpoint}}", f"{NAME}_data").strip()
        shutil.copytree(volume, _ROOT / "volume", ignore=shutil.ignore_patterns("image.tar"))
    RECORDINGS.mkdir(exist_ok=True)
    # The manifest of the rollback data has modification times in nanoseconds, which `tarfile` would round.
    options = ("--format=posix", "--owner=0", "--group=0", "--numeric-owner")
    subprocess.run(["tar", *options, "-C", _ROOT, "-cJf", RECORDINGS / f"{commit}.tar.xz", "."], check=True)


if __name__ == "__main__":
    if _UNSHARED in sys.argv:
        record_project(sys.argv[1])
    else:
        sys.exit(subprocess.call([*_UNSHARE, sys.executable, *sys.argv, _UNSHARED]))
