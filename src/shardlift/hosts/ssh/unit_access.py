"""The interface through which the parts of the systemd driver reach a node."""

from collections.abc import Callable
from typing import Protocol

from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.ssh.rehearsal import UnitRehearser
from shardlift.model import Image, InstalledPackage, Node
from shardlift.releases.engine_release import EngineRelease


class UnitAccess(Protocol):
    """Access to each node's host agent, systemd unit and release. `SystemdDriver` implements it."""

    @property
    def get_host_agent(self) -> Callable[[str], HostAgent]: ...

    def get_agent(self, node: Node) -> HostAgent: ...

    def get_unit(self, node: Node) -> str: ...

    def get_release(self, node: Node) -> EngineRelease: ...

    def has_release(self, node: Node, image: Image) -> bool: ...

    def is_version_replaced(self, node: Node, installed: InstalledPackage) -> bool: ...

    def list_settings_files(self, node: Node) -> tuple[str]: ...

    def make_rehearser(self, node: Node) -> UnitRehearser: ...

    async def read_config_file(self, node: Node, name: str) -> bytes | None: ...


def to_release(image: Image) -> EngineRelease:
    return EngineRelease(image.engine, image.version, secured=True)
