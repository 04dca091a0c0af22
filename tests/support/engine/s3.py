"""OpenSearch's real `repository-s3` plugin, and a SeaweedFS server on a network with only loopback. Needs root."""

import ctypes
import json
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from xml.etree import ElementTree as ET

import httpx

from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from tests.support.conda import install_package
from tests.support.engine.secured import fetch_maven_artifact
from tests.support.real_hosts import base
from tests.support.real_hosts.rack import _CLONE_NEWNET, _enter_network

BUCKET = "backups"
KEYS = {"access_key": "test-access-key", "secret_key": "test-secret-key"}
ENDPOINT, _FILER = "http://127.0.0.1:8333", "http://127.0.0.1:8888"
NO_METADATA_LOOKUP = "-Daws.disableEc2Metadata=true"
"""The JVM option that stops the AWS SDK from querying the instance metadata service when it has no credentials."""
_PLUGIN = "org.opensearch.plugin", "repository-s3"
_POLICY = """grant {
  permission java.net.SocketPermission "*", "connect";
  permission java.io.FilePermission "config", "read";
};
"""
_START_TIMEOUT_S = 300


def add_plugin(images: Path, reference: str) -> None:
    """Install the S3 plugin in an image from `clone_images_dir`. Only its JARs are published, not its archive."""
    version = reference.partition(":")[2]
    engine = ImageStore(images).get_engine_path(ImageCatalog(images).find(reference).id)
    plugin = engine / "plugins/repository-s3"
    plugin.mkdir(parents=True)
    dependencies = ET.parse(fetch_maven_artifact(*_PLUGIN, version, "pom")).iterfind("{*}dependencies/{*}dependency")
    artifacts = [
        [dependency.findtext(f"{{*}}{key}", "") for key in ("groupId", "artifactId", "version")]
        for dependency in dependencies
    ]
    for group, name, release in [(*_PLUGIN, version), *artifacts]:
        if not (engine / f"lib/{name}-{release}.jar").exists():  # the engine rejects duplicate classes
            shutil.copy(fetch_maven_artifact(group, name, release, "jar"), plugin)
    (plugin / "plugin-security.policy").write_text(_POLICY)
    (plugin / "plugin-descriptor.properties").write_text(
        f"name=repository-s3\ndescription=S3\nversion={version}\nopensearch.version={version}\njava.version=21\n"
        "classname=org.opensearch.repositories.s3.S3RepositoryPlugin\n"
    )
    for path in (plugin, *plugin.iterdir()):
        path.chmod(0o755 if path.is_dir() else 0o644)


@contextmanager
def serve_bucket(directory: Path) -> Iterator[None]:
    """Move this thread and its future children to a private network with an S3 server.

    Download everything else that the test needs first.
    """
    base.ensure_debian_packages("iproute2")
    program = (
        base.build_dir_once(base.get_cache_dir() / "seaweedfs", partial(install_package, "seaweedfs")) / "bin/weed"
    )
    directory.mkdir()
    credentials = {"accessKey": KEYS["access_key"], "secretKey": KEYS["secret_key"]}
    identity = {"name": "engine", "credentials": [credentials], "actions": ["Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    command = [
        program, "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64",
        "-volume.max=32", "-filer.localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock",
    ]  # fmt: skip
    log = directory / "server.log"
    with (
        _enter_private_network(),
        log.open("w") as output,
        subprocess.Popen(command, cwd=directory, env={}, stdout=output, stderr=output) as server,
    ):
        try:
            deadline_s = time.monotonic() + _START_TIMEOUT_S
            while not _is_anonymous_access_denied():
                assert server.poll() is None, log.read_text()
                assert time.monotonic() < deadline_s, log.read_text()
                time.sleep(0.5)
            httpx.post(f"{_FILER}/buckets/{BUCKET}/", timeout=60, trust_env=False).raise_for_status()
            yield
        finally:
            server.kill()


def _is_anonymous_access_denied() -> bool:
    try:
        return httpx.get(f"{ENDPOINT}/{BUCKET}", trust_env=False).status_code == httpx.codes.FORBIDDEN
    except httpx.TransportError:
        return False


@contextmanager
def _enter_private_network() -> Iterator[None]:
    with Path("/proc/thread-self/ns/net").open() as original_ns:
        if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            assert [name for _, name in socket.if_nameindex()] == ["lo"]
            yield
        finally:
            _enter_network(original_ns.fileno())
