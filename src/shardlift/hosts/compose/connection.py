"""Local and SSH connections to a Compose project."""

from shardlift.config.settings import Settings
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.services import Services
from shardlift.hosts.ssh.command_log import CommandLog
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import SshAccess
from shardlift.model.access import ComposeProject

_REMOTE_STATE = ".local/state/shardlift-compose"  # relative to the home directory of the SSH user
_MAX_LOGGED_ARG_LENGTH = 200


class ComposeConnection:
    """A connection to one Docker host. The caller must close it."""

    def __init__(self, ssh_access: SshAccess, project: ComposeProject, settings: Settings) -> None:
        self._log = CommandLog(settings.home)
        self._hosts = SshHosts(ssh_access, config=settings.ssh_config, log=self._log_command)
        self.host = self._hosts.get_host(project.host or "this machine")
        self.state_directory = _REMOTE_STATE if project.host else str(settings.home.absolute() / "compose")
        self.services = Services(Docker(self.host, project), self.state_directory, settings.helper_image)

    async def close(self) -> None:
        await self._hosts.close()
        self._log.close()

    def _log_command(self, host: str, argv: tuple[str, ...], code: int | None, took_s: float, _output: str) -> None:
        """Log a command, omitting script bodies and the command's output.

        Compose's output can contain the user's passwords.
        """
        self._log(
            host, tuple("(script)" if len(arg) > _MAX_LOGGED_ARG_LENGTH else arg for arg in argv), code, took_s, ""
        )
