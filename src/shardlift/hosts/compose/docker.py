"""A wrapper for the `docker` and `docker compose` commands on a project's host."""

import asyncio
import json
import re
import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from errno import ECONNREFUSED, EHOSTUNREACH
from typing import Any

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import LABEL, SECRET_LENGTH_MIN, Container
from shardlift.hosts.compose.invocation import Invocation, build_model_invocation
from shardlift.hosts.compose.variables import advise_setting_variables
from shardlift.hosts.configuration.change import redact_config
from shardlift.hosts.guards import run_retry_check
from shardlift.hosts.protocol import CompletedCommand, HostUnreachableError
from shardlift.hosts.ssh.commands import SshHost
from shardlift.model.access import ComposeProject
from shardlift.timing.deadlines import Stopwatch

LONG_TIMEOUT_S = 3600.0
_TIMEOUT_S = 120.0
_RETRY_PAUSE_S = 1.0
_ERROR_LINES = 3
_ERROR_LENGTH = 500
_FULL_DISK = re.compile(r"(?i)no space left on device|disk quota exceeded")
_DAEMON_DOWN = re.compile(
    r"(?i)(cannot|failed to) connect to the docker|error during connect|docker\.sock.{0,200}(EOF|reset)"
)
_WARNING = re.compile(r"level=warning|^WARN")  # about unset variables, whose names can be fragments of a password
_REQUIRED_VARIABLE = re.compile(r"required variable \"?(\w{1,200})\"? is missing a value")
# Without an underscore, the name could be the rest of a password that contains `$`.
_UNSET_VARIABLE = re.compile(r'"([A-Z0-9]{1,50}_[A-Z0-9_]{1,200})\\?" variable is not set')
_LIST = 'ids=$(docker ps --all --quiet "$@") && { test -z "$ids" && echo [] || docker inspect $ids; }'
_EXEC = 'id=$(docker ps --quiet --latest "$@") && exec docker exec -i "$id" bash -c "$RELAY" relay "$PORT"'
_READY = b"shardlift-relay\n"
# A starting engine gets a second to listen, so that polling it costs few processes. The script reaps its children,
# because an engine that is process 1 would not.
_RELAY = r"""exec 2>/dev/null 4<&0
for attempt in {1..10}; do
    for host in 127.0.0.1 "$HOSTNAME"; do exec 3<>"/dev/tcp/$host/$1" && break 2; done
    test "$attempt" != 10 && ! grep -qa Shardlift /proc/1/cmdline && sleep 0.1 || exit
done
echo shardlift-relay
cat <&4 >&3 & up=$!
cat <&3 & down=$!
while kill -0 $up && kill -0 $down; do wait -n || sleep 0.2; done
kill $up $down
wait"""


class Docker:
    """A client for a project's Docker engine. Methods raise DriverError on failure.

    All commands are idempotent, and are retried for `retry_s` seconds while the host or Docker is unreachable.
    """

    def __init__(self, host: SshHost, project: ComposeProject, *, retry_s: float = 60.0) -> None:
        self.host = host
        self.project = project
        self.retry_s = retry_s
        self._is_verified = not project.docker_id

    async def run_unchecked(
        self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float = _TIMEOUT_S
    ) -> CompletedCommand:
        """Run a command with access to Docker, and return its result without checking the exit code."""
        with Stopwatch() as stopwatch:
            while True:
                try:
                    await self._verify_engine()
                    return await self._call_once(argv, stdin, timeout_s)
                except HostUnreachableError:
                    if stopwatch.elapsed_s() >= self.retry_s:
                        raise
                await asyncio.sleep(_RETRY_PAUSE_S)
                await run_retry_check()

    async def run(self, *argv: str, action: str, stdin: bytes = b"", timeout_s: float = _TIMEOUT_S) -> bytes:
        """Run a command and return its output. On failure, raise DriverError with the message "cannot <action>"."""
        result = await self.run_unchecked(argv, stdin=stdin, timeout_s=timeout_s)
        if result.code:
            raise build_command_error(f"cannot {action}", result, host=self.host.name)
        return result.stdout

    async def run_compose(
        self, invocation: Invocation, *, action: str, timeout_s: float = _TIMEOUT_S
    ) -> CompletedCommand:
        """Run a Compose command. On failure, raise DriverError with the values of stored variables masked."""
        result = await self.run_unchecked(invocation.argv, stdin=invocation.stdin, timeout_s=timeout_s)
        if not result.code:
            return result
        problem = f"{self.host.name}: cannot {action}"
        if missing := sorted(set(_REQUIRED_VARIABLE.findall(result.stderr))):
            raise DriverError(
                f"{problem}: a required variable is not set: {', '.join(missing)}",
                remedy=advise_setting_variables(missing, self.project),
            )
        for value in self.project.variables.values():
            if len(value) >= SECRET_LENGTH_MIN:
                result = replace(result, stderr=result.stderr.replace(value, "***"))
        if missing := sorted(set(_UNSET_VARIABLE.findall(result.stderr))):
            raise build_command_error(
                problem, result, f"fix the cause. {advise_setting_variables(missing, self.project)}"
            )
        raise build_command_error(problem, result)

    async def run_with_model(self, name: str, model: Mapping[str, Any], *arguments: str, action: str) -> None:
        """Run a Compose command on a resolved model, using `name` as the project name."""
        invocation = build_model_invocation(self.project, name, model, arguments)
        await self.run_compose(invocation, action=action, timeout_s=LONG_TIMEOUT_S)

    async def list_containers(self, *filters: str) -> tuple[Container, ...]:
        """Return all containers that match Docker's filters, newest first."""
        argv = ("sh", "-c", _LIST, "process", *(f"--filter={condition}" for condition in filters))
        result = await self.run_unchecked(argv)
        if "no such object" in result.stderr.lower():  # it was removed between the two commands
            return await self.list_containers(*filters)
        if result.code:
            raise build_command_error("cannot list containers", result, host=self.host.name)
        return tuple(map(Container.parse, json.loads(result.stdout)))

    async def list_services(self, service: str = "") -> tuple[Container, ...]:
        """Return the containers of the project, or of one of its services."""
        return await self.list_containers(*self._build_label_filters(service))

    async def find_image(self, image: str) -> str | None:
        """Return the ID of a local image, or None."""
        result = await self.run_unchecked(("docker", "image", "inspect", "--format", "{{.Id}}", image))
        if result.code and "no such" not in result.stderr.lower():
            raise build_command_error(f"cannot inspect the image {image}", result, host=self.host.name)
        return None if result.code else result.stdout.decode().strip()

    async def pull(
        self, image: str, remedy: str = "check the tag and the registry, or load the image yourself"
    ) -> None:
        """Pull the image unless it is present."""
        if await self.find_image(image) is None:
            result = await self.run_unchecked(("docker", "pull", "--quiet", image), timeout_s=LONG_TIMEOUT_S)
            if result.code:
                raise build_command_error(f"cannot pull {image}", result, remedy, host=self.host.name)

    async def connect(self, service: str, port: int) -> socket.socket:
        """Open a TCP connection to a port inside a service's container.

        Raises OSError instead of DriverError, as the `Relay` interface requires.
        """
        service = next(
            (node.service for node in self.project.nodes.values() if node.service.lower() == service), service
        )
        filters = (f"--filter={condition}" for condition in (*self._build_label_filters(service), "status=running"))
        argv = ("env", f"RELAY={_RELAY}", f"PORT={port}", "sh", "-c", _EXEC, "relay", *filters)
        try:
            await self._verify_engine()
            channel = await self.host.open_stream(argv, root=self.project.sudo)
        except DriverError as error:
            raise OSError(EHOSTUNREACH, error.message) from None
        try:
            received = b""
            while not received.endswith(_READY):  # a login shell may print something first
                if not (part := await asyncio.get_running_loop().sock_recv(channel, 1024)):
                    raise ConnectionRefusedError(ECONNREFUSED, f"nothing is listening on port {port} in {service}")  # noqa: TRY301
                received = received[-len(_READY) :] + part
        except BaseException:
            channel.close()
            raise
        return channel

    async def list_ports(self, container: Container) -> list[int]:
        """Return the container's listening TCP ports, excluding that of Docker's embedded DNS server."""
        tables = await self.run_unchecked(("docker", "exec", container.id, "cat", "/proc/net/tcp", "/proc/net/tcp6"))
        listening = re.findall(r"(?m)^ *\d+: (\w+):(\w{4}) \w+:0000 0A ", tables.stdout.decode(errors="replace"))
        return sorted({int(port, 16) for address, port in listening if address != "0B00007F"})

    def _build_label_filters(self, service: str) -> tuple[str, ...]:
        labels = {"project": self.project.name, "oneoff": "False", "service": service}
        return tuple(f"label={LABEL}{name}={value}" for name, value in labels.items() if value)

    async def _verify_engine(self) -> None:
        """Verify that this is the Docker engine on which the project was adopted.

        A different DOCKER_HOST or context could point to another project with the same name.
        """
        if self._is_verified:
            return
        result = await self._call_once(("docker", "info", "--format", "{{.ID}}"), b"", _TIMEOUT_S)
        docker_id = result.stdout.decode().strip()
        if docker_id != self.project.docker_id:
            raise DriverError(
                "this is not the Docker engine on which the project was adopted"
                if docker_id
                else f"cannot access Docker: {summarize_error(result)}",
                host=self.host.name,
                remedy="check DOCKER_HOST and the Docker context of Shardlift's user, or adopt the project again",
            )
        self._is_verified = True

    async def _call_once(self, argv: Sequence[str], stdin: bytes, timeout_s: float) -> CompletedCommand:
        run = self.host.run_as_root if self.project.sudo else self.host.run
        result = await run(argv, stdin=stdin, timeout_s=timeout_s)
        if _DAEMON_DOWN.search(result.stderr):
            raise HostUnreachableError(
                f"Docker is not responding: {summarize_error(result)}",
                host=self.host.name,
                remedy="start Docker, then try again",
            )
        return result


def build_command_error(
    problem: str, result: CompletedCommand, remedy: str = "fix the cause, then try again", *, host: str = ""
) -> DriverError:
    """Return the error for a failed command. If a disk is full, that replaces the expected cause and remedy."""
    if _FULL_DISK.search(result.stderr):
        problem, remedy = f"{problem}, because the disk is full", "free up space on that disk, then try again"
    return DriverError(f"{problem}: {summarize_error(result)}", host=host, remedy=remedy)


def summarize_error(result: CompletedCommand) -> str:
    """Return the last lines of a failed command's error output, without passwords."""
    lines = [line.strip() for line in result.stderr.splitlines() if line.strip() and not _WARNING.search(line)]
    return "; ".join(map(redact_config, lines[-_ERROR_LINES:]))[-_ERROR_LENGTH:] or f"exit code {result.code}"
