"""A small disk for tests that run out of disk space."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.support.compose.projects import OWNER, SampleProject


@contextmanager
def mount_small_disk(project: SampleProject, path: Path) -> Iterator[None]:
    """Mount a 1 GiB file system at the path, in both the current mount namespace and Docker's."""
    image = project.directory.with_name("disk")
    path.mkdir(exist_ok=True)
    subprocess.run(["mkfs.ext4", "-q", "-m0", f"-Eroot_owner={OWNER}:{OWNER}", image, "1G"], check=True)
    with ExitStack() as stack:
        device = subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip()
        stack.callback(subprocess.run, ["losetup", "--detach", device], check=True)
        for prefix in ([], project.docker.build_nsenter_command()):
            subprocess.run([*prefix, "mount", device, path], check=True)
            stack.callback(subprocess.run, [*prefix, "umount", "--lazy", path], check=True)
        (path / "lost+found").rmdir()
        yield


@contextmanager
def fill_disk(path: Path) -> Iterator[None]:
    """Temporarily use up all free space on the disk that contains the directory."""
    filler = path / "filler"
    with filler.open("wb", buffering=0) as file:
        for size in (2**24, 2**12):
            with suppress(OSError):
                while file.write(bytes(size)):
                    pass
    try:
        yield
    finally:
        filler.unlink()
