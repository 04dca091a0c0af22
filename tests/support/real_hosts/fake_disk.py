"""The data paths of the fake engine, with OpenSearch's layout, locking and version check. Runs on the hosts."""

from __future__ import annotations

import fcntl
import json
import os
import secrets
import shutil
import zlib
from pathlib import Path
from typing import IO, Any

_COMMIT = "_state/segments_1"  # JSON here; the engine stores the same information in a Lucene commit


class DataPaths:
    """A node's data paths, which stay locked for the lifetime of the process.

    The process exits if they are in use or belong to a newer version.
    """

    def __init__(self, paths: list[str], version: str) -> None:
        self._nodes = [Path(path) / "nodes/0" for path in paths]
        self._locks = [_acquire_node_lock(node) for node in self._nodes]
        self._version = version
        self._open_shards: set[str] = set()
        commits = [json.loads((node / _COMMIT).read_text()) for node in self._nodes if (node / _COMMIT).exists()]
        for commit in commits:
            if _parse_version(commit["version"]) > _parse_version(version):
                if refusals := os.environ.get("FAKE_ENGINE_REFUSALS"):  # a container's log is deleted with it
                    Path(refusals).touch()
                raise SystemExit(
                    "java.lang.IllegalStateException: "
                    f"cannot downgrade a node from version [{commit['version']}] to version [{version}]"
                )
        self.node_id: str = commits[0]["id"] if commits else secrets.token_urlsafe(16)
        self.loaded_state: dict[str, Any] = commits[0]["state"] if commits else {}
        self.save_state(self.loaded_state)
        for node in self._nodes:
            _write_generation(node / "_state", "node-*.st", _encode_node_metadata(self.node_id, version))

    def save_state(self, state: dict[str, Any]) -> None:
        for node in self._nodes:
            pending = node / "_state/pending_segments_1"
            _write_durably(pending, json.dumps({"id": self.node_id, "version": self._version, "state": state}).encode())
            pending.replace(node / _COMMIT)
            _flush(pending.parent)

    def assign_shards(self, index_uuids: set[str]) -> None:
        """Open shard 0 of these indices, and delete all others. Opening a shard starts a new translog generation."""
        indices = self._nodes[0] / "indices"
        for index in indices.glob("*"):
            if index.name not in index_uuids:
                shutil.rmtree(index, ignore_errors=True)
        for name in index_uuids - self._open_shards:
            shard = indices / name / "0"
            if not (shard / "index").exists():
                _write_generation(shard / "index", "_*.cfs", secrets.token_bytes(1024))
            _write_generation(shard / "index", "segments_*", self._version.encode())
            _write_generation(shard / "translog", "translog-*.tlog", b"")
            _write_durably(shard / "translog/translog.ckp", secrets.token_bytes(88))  # in place, as the engine does
        self._open_shards = index_uuids


def _acquire_node_lock(node: Path) -> IO[str]:
    try:
        (node / "_state").mkdir(parents=True, exist_ok=True)
        file = (node / "node.lock").open("a")
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        raise SystemExit(f"java.lang.IllegalStateException: failed to obtain node locks in {node}: {error}") from None
    return file


def _parse_version(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


def _write_generation(directory: Path, pattern: str, content: bytes) -> None:
    """Write the next generation of a file, with its number in place of `*`, and delete the older generations."""
    directory.mkdir(parents=True, exist_ok=True)
    prefix, suffix = pattern.split("*")
    older = list(directory.glob(pattern))
    last = max((int(file.name.removeprefix(prefix).removesuffix(suffix)) for file in older), default=-1)
    _write_durably(directory / f"{prefix}{last + 1}{suffix}", content)
    for file in older:
        file.unlink()


def _write_durably(file: Path, content: bytes) -> None:
    """Write a file and flush it, so that the node's data survives a power cut as a real engine's does."""
    file.write_bytes(content)
    _flush(file)


def _flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _encode_node_metadata(node_id: str, version: str) -> bytes:
    """Encode the node metadata as a SMILE document with a Lucene header and footer."""
    major, minor, patch = _parse_version(version)
    zigzag = ((major * 1_000_000 + minor * 10_000 + patch * 100 + 99) ^ 0x08000000) << 1
    number = bytes([*(zigzag >> shift & 0x7F for shift in (27, 20, 13, 6)), 0x80 | zigzag & 0x3F])
    document = b":)\n\x05\xfa\x86node_id\x55" + node_id.encode() + b"\x8bnode_version\x24" + number + b"\xfb"
    content = b"\x3f\xd7\x6c\x17\x05state\0\0\0\x01\0\0\0\x01" + document + b"\xc0\x28\x93\xe8\0\0\0\0"
    return content + zlib.crc32(content).to_bytes(8)
