"""Image creation with `docker load`, because `docker build` would copy the engine's files several times."""

import hashlib
import json
import subprocess
import tarfile
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.support.compose.docker_engine import DockerEngine
from tests.support.real_hosts import base

_UNUSED = (
    "doc", "man", "./usr/share/locale", "./var/lib/*", "./var/cache", "./usr/lib/file", "perl", "systemd",
    "libicu*", "libperl*", "libpython*", "dist-packages", "gconv", "*dnf*", "*rpm*", "*apt-pkg*",
)  # fmt: skip

SetOwner = Callable[[tarfile.TarInfo], tarfile.TarInfo]


def find_base_layer() -> Path:
    """Return a tar file of a minimal Debian system. Its digest is in the `digest` file in the same directory."""

    def pack_layer(directory: Path) -> None:
        layer, excluded = directory / "layer.tar", (f"--exclude={pattern}" for pattern in _UNUSED)
        subprocess.run(["tar", "-C", base.get_base_system(), *excluded, "-cf", layer, "."], check=True)
        (directory / "digest").write_text(_compute_digest(layer))

    return base.build_cached_dir("image-layer", [Path(__file__), Path(base.__file__)], pack_layer) / "layer.tar"


def load_image(docker: DockerEngine, name: str, root: Path, config: Mapping[str, object], set_owner: SetOwner) -> None:
    """Load an image made of the base layer and the files in `root`. `config` uses the keys of `docker inspect`."""
    base_layer = find_base_layer()
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        with tarfile.open(directory / "top.tar", "w", format=tarfile.GNU_FORMAT) as layer:
            for entry in sorted(root.iterdir()):
                layer.add(entry, entry.name, filter=set_owner)
        digests = [base_layer.with_name("digest").read_text(), _compute_digest(directory / "top.tar")]
        image = {
            "architecture": subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip(),
            "os": "linux",
            "created": "2026-01-01T00:00:00Z",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": digests},
            "history": [{"created": "2026-01-01T00:00:00Z"} for _ in digests],
        }
        manifest = [{"Config": "image.json", "RepoTags": [name], "Layers": ["base.tar", "top.tar"]}]
        (directory / "image.json").write_text(json.dumps(image))
        (directory / "manifest.json").write_text(json.dumps(manifest))
        (directory / "base.tar").symlink_to(base_layer)
        members = [file.name for file in directory.iterdir()]
        subprocess.run(["tar", "--dereference", "-b2048", "-cf", "image.tar", *members], cwd=directory, check=True)
        docker.run("load", "--quiet", "--input", directory / "image.tar")


def _compute_digest(file: Path) -> str:
    with file.open("rb") as content:
        return f"sha256:{hashlib.file_digest(content, 'sha256').hexdigest()}"
