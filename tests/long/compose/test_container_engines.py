"""Tests on real Docker 28, its containerd image store, rootless Docker and Podman, with a fake search engine."""

import hashlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.compose.docker_engine import REGISTRY, SSH_HOST, DockerEngine, run_docker_engine
from tests.support.compose.examples import FAKE, FAKE_NEW, FAKE_OLD, start_fake_node, write_fake_node
from tests.support.compose.fake_upgrades import ROLLBACK, UPGRADE, assert_restored, assert_running_version
from tests.support.compose.images import HELPER
from tests.support.compose.other_engines import ContainerdStore, Docker28, Podman, RootlessDocker, RootlessWithoutCgroup
from tests.support.compose.projects import NAME, OWNER, SampleProject
from tests.support.compose.wrapped_docker import WrappedDocker

_OLD_IMAGE = f"{FAKE}:{FAKE_OLD}"
_MANIFESTS = f"http://{FAKE.replace(REGISTRY, f'{REGISTRY}/v2')}/manifests"
_MANIFEST_TYPES = "application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"
_INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
# Neither service is a node: the first shares the node's PID namespace, and the second has no shell in its PATH.
_SIDECARS = f"""\
  profiler:
    image: {HELPER}
    command: sleep infinity
    pid: service:search
  static:
    image: {HELPER}
    command: /bin/sleep infinity
    environment:
      PATH: /nowhere
"""


@pytest.fixture
def docker(request: pytest.FixtureRequest) -> Iterator[DockerEngine]:
    with run_docker_engine(request.param) as engine:
        yield engine


def parametrize_docker(*kinds: type[DockerEngine]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("docker", kinds, indirect=True)


def assert_docker_28(docker: DockerEngine) -> None:
    info = json.loads(docker.run("info", "--format=json"))
    assert info["ServerVersion"].startswith("28."), "Debian's testing suite has moved on; update docs/clusters.md"
    assert info["ClientInfo"]["Version"].startswith("28.")
    assert ("io.containerd.snapshotter" in str(info["DriverStatus"])) == isinstance(docker, ContainerdStore)
    assert ("name=rootless" in info["SecurityOptions"]) == isinstance(docker, RootlessWithoutCgroup)


def upgrade_prune_and_roll_back(project: SampleProject) -> None:
    files, image_id = project.record_files(), project.inspect("search")["Image"]
    printed = project.run("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--watch")
    assert "rehearsing the start" in printed
    assert not re.search(r"could not verify[^[]*\[target_starts]", printed), "the rehearsal must be conclusive"
    assert_running_version(project, FAKE_NEW)
    project.request("PUT", "/newer", {"settings": {"number_of_replicas": 0}}).raise_for_status()

    prune_images(project, image_id)
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert_restored(project, files)
    assert project.inspect("search")["Image"] == image_id
    assert project.request("HEAD", "/newer").status_code == httpx.codes.NOT_FOUND


def prune_images(project: SampleProject, image_id: str) -> None:
    """Delete all unused images, except the helper image, which the test registry does not have."""
    user = project.docker.run("create", HELPER, "true").strip()
    project.docker.run("image", "prune", "--all", "--force")
    project.docker.run("rm", user)
    assert "No such image" in project.docker.run("image", "inspect", image_id, check=False)


def pull_multi_platform_image(project: SampleProject) -> str:
    """Replace the old image with one pulled from a two-platform index, as vendors publish them.

    Return the digest of its last layer.
    """
    write_fake_node(project)
    docker = project.docker
    docker.run("push", _OLD_IMAGE)
    with docker.join_container_network(), httpx.Client(base_url=_MANIFESTS, timeout=60) as client:

        def publish_manifest(tag: str, document: dict[str, Any]) -> dict[str, object]:
            content, kind = json.dumps(document), document["mediaType"]
            response = client.put(tag, content=content, headers={"Content-Type": kind}).raise_for_status()
            return {"mediaType": kind, "digest": response.headers["Docker-Content-Digest"], "size": len(content)}

        manifest = client.get(FAKE_OLD, headers={"Accept": _MANIFEST_TYPES}).raise_for_status().json()
        entries = []
        for name in ("s390x", docker.run("version", "--format={{.Server.Arch}}").strip()):
            platform = {"os": "linux", "architecture": name}
            entries.append(publish_manifest(name, manifest | {"annotations": platform}) | {"platform": platform})
        publish_manifest(FAKE_OLD, {"schemaVersion": 2, "mediaType": _INDEX_TYPE, "manifests": entries})
    docker.run("rmi", _OLD_IMAGE)
    docker.run("pull", _OLD_IMAGE)
    return str(manifest["layers"][-1]["digest"])


def replace_stored_archive(project: SampleProject, content: bytes) -> None:
    """Replace the image archive in the rollback data, and update its recorded checksum."""
    (archive,) = project.docker.home.glob("data/volumes/*/_data/shardlift-rollback/*/image.tar")
    (state,) = project.home.glob("compose/*.json")
    old, new = (hashlib.sha256(data).hexdigest() for data in (archive.read_bytes(), content))
    assert old in state.read_text()
    state.write_text(state.read_text().replace(old, new))
    archive.write_bytes(content)


@parametrize_docker(Docker28)
def test_upgrade_and_rollback_on_docker_28(project: SampleProject) -> None:
    assert_docker_28(project.docker)
    start_fake_node(project)
    project.adopt()
    upgrade_prune_and_roll_back(project)


@parametrize_docker(ContainerdStore)
def test_containerd_rollback_needs_no_registry_after_prune(project: SampleProject) -> None:
    assert_docker_28(project.docker)
    pull_multi_platform_image(project)
    shutil.rmtree(project.docker.home / "registry")
    start_fake_node(project)
    project.adopt()
    upgrade_prune_and_roll_back(project)


@parametrize_docker(ContainerdStore)
def test_image_archive_with_missing_layer_is_detected(
    project: SampleProject, docker: ContainerdStore, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    layer = pull_multi_platform_image(project)
    start_fake_node(project)
    project.adopt()
    files, starts, image_id = project.record_files(), project.list_start_times(), project.inspect("search")["Image"]
    complete, incomplete, output = tmp_path / "complete.tar", tmp_path / "incomplete.tar", tmp_path / "output"
    docker.run("save", "--output", complete, _OLD_IMAGE)
    docker.delete_blob(layer)
    docker.run("save", "--output", incomplete, image_id)

    assert "incomplete archive" in project.run("check", NAME, "--to", FAKE_NEW, "--downtime", code=3)
    docker.run("load", "--input", complete)

    # The layer disappears after the check.
    with monkeypatch.context() as path:
        wrapper = WrappedDocker(project)
        wrapper.install(path)
        wrapper.pause_before_call("helper:keep")
        process = project.start_command(*UPGRADE, "--watch", output=output)
        project.wait_for(lambda: wrapper.has_triggered or process.poll() is not None)
        docker.delete_blob(layer)
        wrapper.repair()
        assert process.wait(600) == 1, output.read_text()
    assert "incomplete archive" in " ".join(output.read_text().split())
    assert project.list_start_times() == starts
    docker.run("load", "--input", complete)
    project.run("task", "retry", NAME, "--watch")
    assert_running_version(project, FAKE_NEW)

    # Earlier releases stored such archives. The rollback then needs the registry.
    replace_stored_archive(project, incomplete.read_bytes())
    prune_images(project, image_id)
    project.run(*ROLLBACK, "--watch")
    assert_restored(project, files)


@parametrize_docker(RootlessDocker, RootlessWithoutCgroup)
def test_upgrade_and_rollback_on_rootless_docker(project: SampleProject) -> None:
    """Shardlift logs in as the unprivileged user who runs Docker."""
    docker = project.docker
    assert_docker_28(docker)
    start_fake_node(project, _SIDECARS)
    node = project.inspect("search")
    assert Path(f"/proc/{node['State']['Pid']}/uid_map").read_text().split()[:2] == ["0", str(OWNER)]
    assert ("path.home" in docker.run("top", node["Id"], check=False)) == isinstance(docker, RootlessDocker)
    with docker.join_host_network():
        project.adopt("--ssh", f"ops@{SSH_HOST}")
        project.replace(_SIDECARS, "")
        project.run_compose("up", "-d", "--remove-orphans", "--timeout=0")
        upgrade_prune_and_roll_back(project)


@parametrize_docker(Podman)
def test_podman_is_refused(project: SampleProject, docker: Podman, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "Podman Engine" in docker.run("version", "--format={{.Server.Components}}")
    assert docker.run("info", "--format={{.ID}}") != docker.run("info", "--format={{.ID}}"), (
        "the refusal cites Podman's unstable ID"
    )
    assert "is Podman, which is not supported" in project.adopt(code=2)

    monkeypatch.setenv("PATH", f"{docker.install_shim()}:{os.environ['PATH']}")
    assert subprocess.check_output(["docker", "--version"], text=True).startswith("podman version")
    assert "is Podman, which is not supported" in project.adopt(code=2)
