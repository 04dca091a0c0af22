"""An ext4 image on a loop device, which can lose its unflushed writes or run out of space.

Killing a test host is not a power cut, because the machine's page cache survives. Shutting down the file system is.
"""

import errno
import fcntl
import os
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

_SIZE = "4G"  # the file is sparse
_BLOCK_BYTES = 4096
_EXT4_IOC_SHUTDOWN = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH = 2
_RELEASE_TIMEOUT_S = 60
_WITNESS, _FILLER, _COMMIT = "witness", "filler", "commit"


def create_image(file: Path, contents: Path) -> None:
    """Create an image with a copy of the directory `contents`, and without blocks that are reserved for root."""
    options = ("-q", "-m", "0", "-b", str(_BLOCK_BYTES), "-E", "lazy_itable_init,lazy_journal_init", "-d", contents)
    subprocess.run(["mkfs.ext4", *options, file, _SIZE], stdout=subprocess.DEVNULL, check=True)


def wait_until_released(file: Path) -> None:
    """Wait until no loop device uses the image. Before that, `mount` would return the file system from memory."""
    deadline_s = time.monotonic() + _RELEASE_TIMEOUT_S
    while devices := subprocess.check_output(["losetup", "--associated", file], text=True):
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"{file} is still mounted after {_RELEASE_TIMEOUT_S} s: {devices}")
        time.sleep(0.02)


@dataclass(frozen=True)
class MountedImage:
    """An image `file` that is mounted at `directory`. Each operation first verifies that."""

    file: Path
    directory: Path

    def write_witness(self) -> None:
        """Write a file that nobody flushes. If it survives a shutdown, a `sync` has flushed the whole file system."""
        with self._open_root() as root:
            (root / _WITNESS).unlink(missing_ok=True)  # ext4 flushes a file that is overwritten
            (root / _WITNESS).write_text("not flushed")

    def commit_journal(self) -> None:
        """Make all names and sizes permanent, as ext4 does every five seconds. File contents stay in memory."""
        with self._open_root() as root:
            (root / _COMMIT).unlink(missing_ok=True)
            with (root / _COMMIT).open("w") as file:
                os.fsync(file)

    def shut_down(self) -> None:
        """Stop all writes to the image, and flush nothing."""
        with self._open_root() as root:
            fcntl.ioctl(int(root.name), _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))

    def has_witness(self) -> bool:
        with self._open_root() as root:
            return (root / _WITNESS).exists() and (root / _WITNESS).stat().st_size > 0

    def fill(self) -> None:
        """Allocate every free block."""
        with self._open_root() as root, (root / _FILLER).open("ab") as file:
            size = 2**32
            while size >= _BLOCK_BYTES // 4:  # a small image has smaller blocks
                try:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    size //= 2

    def free(self) -> None:
        """Undo `fill`."""
        with self._open_root() as root:
            (root / _FILLER).unlink(missing_ok=True)
        self.commit_journal()  # ext4 reuses blocks only after that

    @contextmanager
    def _open_root(self) -> Iterator[Path]:
        """Yield the path of a descriptor for the directory. Raises RuntimeError unless it is on this image.

        On the machine's own disk, a shutdown or a filler would stop the machine.
        """
        descriptor = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if not backing.exists() or backing.read_text().removesuffix("\n") != str(self.file.resolve()):
                raise RuntimeError(f"{self.directory} is not on a loop device for {self.file}")
            yield Path(f"/proc/self/fd/{descriptor}")
        finally:
            os.close(descriptor)
