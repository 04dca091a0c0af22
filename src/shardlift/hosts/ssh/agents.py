"""SSH connections and agent clients for the hosts that share one set of credentials."""

from collections.abc import Mapping

from shardlift.config.settings import Settings
from shardlift.errors import DriverError
from shardlift.hosts.agent.systemd import DiscoveredEngine, HostAgent
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.ssh.command_log import CommandLog
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.hosts.this_machine import is_local_address
from shardlift.model import SshAccess


class HostAgents:
    """The agent clients for all hosts that one SSH account can reach."""

    def __init__(self, ssh_access: SshAccess, settings: Settings) -> None:
        self._log = CommandLog(settings.home)
        self._connections = SshHosts(ssh_access, config=settings.ssh_config, log=self._log)
        self._agents: dict[str, HostAgent] = {}
        self._is_local = bool(ssh_access.machine)

    def get_agent(self, address: str) -> HostAgent:
        if address not in self._agents:
            if self._is_local and not is_local_address(address):  # never act on this machine in place of another
                raise DriverError(
                    f"{address} is not an address of this machine, and --here works only on this machine",
                    remedy="adopt the cluster with --ssh USER@",
                )
            self._agents[address] = HostAgent(self._connections.get_host(address))
        return self._agents[address]

    async def find_engines(self, nodes: Mapping[str, tuple[str, int]]) -> Mapping[str, DiscoveredEngine]:
        """Return each node's installation, by name. `nodes` maps names to the address and PID that the node reports."""
        engines = await map_concurrently(nodes.values(), lambda node: self.get_agent(node[0]).discover_engine(node[1]))
        return dict(zip(nodes, engines, strict=True))

    async def close(self) -> None:
        await self._connections.close()
        self._log.close()
