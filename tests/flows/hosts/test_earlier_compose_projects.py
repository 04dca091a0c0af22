"""Tests for restoring and deleting rollback data that an earlier release saved in a Compose project.

`tools/make_old_compose_project.py COMMIT` creates the recordings. These tests run the helper container's script
directly, so they do not need Docker. `tests/long/compose/test_earlier_releases.py` runs complete tasks.
"""

import json
import lzma
import os
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.execution.claims import ClusterClaim
from shardlift.hosts.agent.rollback_driver import make_rollback_key
from shardlift.hosts.compose.connection import ComposeConnection
from shardlift.hosts.compose.helper import build_agent_command
from shardlift.hosts.compose.image_switch import require_revertible_edits, switch_to_old_image
from shardlift.hosts.compose.services import Services
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings

DIRECTORY = Path(__file__).parents[2] / "data" / "compose"
RECORDINGS = sorted(DIRECTORY.glob("*.tar.xz"))
# A fake Docker engine on which the old images have been pruned.
DOCKER = """#!/bin/sh
case "$1 $2" in
"info --format") echo DOCKER_ID ;;
"image inspect") echo "Error: No such image: $5" >&2 && exit 1 ;;
*) echo "unexpected command: $*" >&2 && exit 2 ;;
esac
"""


@dataclass(frozen=True)
class RecordedComposeProject:
    """A Compose project that an earlier release recorded.

    `key` identifies the node's rollback data. The current code derives it from the state directory.
    """

    root: Path
    services: Services
    key: str

    def run_helper(self, verb: str, *arguments: str) -> None:
        variables = {"DATA": str(self.root / "volume"), "CONFIG": "", "IMAGE_ID": "new", "TMPDIR": str(self.root)}
        program = build_agent_command(verb, self.key, *arguments)
        result = subprocess.run(program, env=os.environ | variables, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def unpack_recording(archive: Path, root: Path) -> None:
    """Extract a recording into `root`, rewriting only the stored paths of the project and the volume."""
    content = lzma.decompress(archive.read_bytes())  # a minimal Debian system has no xz
    subprocess.run(["tar", "--no-same-owner", "-C", root, "-xf", "-"], input=content, check=True)
    for file in root.glob("state/compose/*.json"):
        file.write_text(file.read_text().replace('"/srv/', json.dumps(f"{root}/").removesuffix('"')))
    for file in root.glob("volume/shardlift-rollback/**/folders"):
        file.write_text(f"{root}/volume\n")


@pytest.fixture(params=RECORDINGS, ids=lambda archive: archive.name.partition(".")[0])
async def recording(
    request: pytest.FixtureRequest, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[RecordedComposeProject]:
    unpack_recording(request.param, fast_home)
    settings = Settings(home=fast_home / "state")
    async with open_home_service(settings) as service:
        cluster = await service.load_cluster("shop")
    access = decrypt_connection_settings(Encryption(settings.master_key_path), cluster)
    assert access.ssh.machine, "commands run locally"
    assert cluster.kept.release == "opensearch:2.19.4"
    (tmp_path / "docker").write_text(DOCKER.replace("DOCKER_ID", access.compose.docker_id))
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    connection = ComposeConnection(access.ssh, access.compose, settings)
    yield RecordedComposeProject(
        fast_home, connection.services, make_rollback_key(cluster.kept.task_id, cluster.nodes[0])
    )
    await connection.close()


@pytest.mark.slow
async def test_rollback_restores_old_data_and_project_files(recording: RecordedComposeProject) -> None:
    root, services = recording.root, recording.services
    (tree,) = root.glob("volume/shardlift-kept-*/tree")
    old_data, state = read_files(tree / "nodes"), await services.state.read()
    assert state.kept == {"search": recording.key}
    assert read_files(root / "volume/nodes") != old_data
    assert read_files(root / "shop") != read_files(root / "original")

    await require_revertible_edits(services, state.upgrade)
    recording.run_helper("return", "attempt")
    for service in state.upgrade.plans:
        await switch_to_old_image(services, service)

    assert read_files(root / "volume/nodes") == old_data
    assert read_files(root / "shop") == read_files(root / "original")


async def test_finalize_deletes_only_rollback_data(recording: RecordedComposeProject) -> None:
    volume = recording.root / "volume"
    data = read_files(volume / "nodes")
    recording.run_helper("free")
    assert ([path.name for path in volume.iterdir()], read_files(volume / "nodes")) == (["nodes"], data)


async def test_claim_in_rollback_data_and_finding_details_are_recognized(fast_home: Path) -> None:
    """The rollback data has the upgrade's claim, so a rollback brings it back."""
    unpack_recording(DIRECTORY / "3c2dd91d.tar.xz", fast_home)
    files = read_files(fast_home / "volume")
    (metadata,) = (data for path, data in files.items() if path.match("tree/nodes/0/_state/segments_*"))
    async with open_home_service(Settings(home=fast_home / "state")) as service:
        cluster = await service.load_cluster("shop")
        claim = ClusterClaim(service.store, service.backend, service.settings, service.clock, cluster)
        assert json.loads(metadata)["state"]["settings"][claim.key] == claim.value
        task = await service.load_task(cluster.kept.task_id)
    assert any(finding.details for finding in task.plan.findings)
