"""Detects whether any process is running a cluster's tasks when there is no server.

The cluster lease is not a reliable indicator: a runner releases it while a task waits, and a killed process never
releases it. Each command that runs tasks therefore also locks one byte of a file in the state directory. The kernel
releases that lock when the process exits.
"""

import fcntl
import hashlib
import os
import socket

from shardlift.cli.connection.local_server import find_local_server
from shardlift.config.state_dir import PRIVATE_FILE_MODE
from shardlift.model import Cluster
from shardlift.polling.runner_detection import RunnerDetector
from shardlift.processes.identity import read_process_start_token
from shardlift.service.service import Service

_FILE = "shardlift.runners"
_OFFSET_BYTES = 6


class LockFileRunnerDetector(RunnerDetector):
    """Detects other task runners through a shared lock file.

    Keeps a single descriptor open, because closing any descriptor of a file releases all of the process's POSIX locks
    on that file.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._descriptor: int | None = None
        self._own_cluster_id: str | None = None

    def register_runner(self, cluster_id: str) -> None:
        """Signal to other commands that this process is running the cluster's tasks."""
        self._set_lock(cluster_id, fcntl.LOCK_SH)
        self._own_cluster_id = cluster_id

    def unregister_runner(self) -> None:
        if self._own_cluster_id is not None:
            self._set_lock(self._own_cluster_id, fcntl.LOCK_UN)
            self._own_cluster_id = None

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    async def has_runner(self, cluster: Cluster) -> bool:
        service = self._service
        return (
            cluster.id == self._own_cluster_id
            or find_local_server(service.settings.home) is not None
            or self._has_registered_runner(cluster.id)
            or await service.store.database.is_lock_held(f"site {cluster.site}")  # by a server or worker on PostgreSQL
            or _is_lease_owner_alive(await service.leases.find_owner(cluster.id))
        )

    def has_other_runner(self, cluster_id: str) -> bool:
        """Return whether another command has registered. This is unknown once this one has, and then false."""
        return cluster_id != self._own_cluster_id and self._has_registered_runner(cluster_id)

    def _has_registered_runner(self, cluster_id: str) -> bool:
        try:
            self._set_lock(cluster_id, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError, PermissionError:
            return True
        self._set_lock(cluster_id, fcntl.LOCK_UN)
        return False

    def _set_lock(self, cluster_id: str, operation: int) -> None:
        if self._descriptor is None:
            path = self._service.settings.home / _FILE
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, PRIVATE_FILE_MODE)
        offset = int.from_bytes(hashlib.sha256(cluster_id.encode()).digest()[:_OFFSET_BYTES])
        fcntl.lockf(self._descriptor, operation, 1, offset)


def _is_lease_owner_alive(owner: str | None) -> bool:
    """Return whether the process that holds an unexpired cluster lease may still be running.

    A process on another host is assumed to be alive.
    """
    if owner is None:
        return False
    prefix, _, pid = owner.rpartition(":")
    if prefix.partition(":")[2] != socket.gethostname() or not pid.isdecimal():
        return True
    return int(pid) != os.getpid() and read_process_start_token(int(pid)) is not None
