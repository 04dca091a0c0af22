"""A helper container that runs the host agent's data operations on a node's mounts."""

from collections.abc import Sequence

from shardlift.hosts.agent.node import AgentResponse, NodeAgent, assemble_script
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.docker import LONG_TIMEOUT_S, Docker
from shardlift.hosts.protocol import CompletedCommand
from shardlift.model.access import ComposeNode

PARTS = (
    "files",
    "durability",
    "plugin_names",
    "data_entries",
    "restore_configuration",
    "kept",
    "metadata",
    "sandbox_files",
    "ask",
    "container",
)
PULL_REMEDY = "load that image, or set SHARDLIFT_HELPER_IMAGE to a Debian image in your own registry"
ISOLATION_OPTIONS = (
    "--network=none",
    "--cap-drop=ALL",
    "--security-opt=no-new-privileges",
    "--security-opt=label=disable",
)
_SAVE_IMAGE = 'image=$1 && shift && docker save "$image" | "$@"'
_LOAD_IMAGE = '"$@" | docker load --quiet'


class HelperContainer(NodeAgent):
    """An agent client that runs `shell/container.sh` as the engine's user, in a new container for each call."""

    def __init__(self, docker: Docker, image: str, node: ComposeNode, container: Container) -> None:
        super().__init__(docker.host)
        self._docker = docker
        self.image = image
        self._node = node
        self.container = container

    def build_options(self) -> tuple[str, ...]:
        """Return the `docker run` options that the agent script needs, except for mounts."""
        node = self._node
        container = self.container
        variables = {
            "DATA": "\n".join(node.data_paths),
            "CONFIG": node.config if container.find_mount(node.config) else "",
            "IMAGE_ID": container.image_id,
        }
        groups = (f"--group-add={group}" for group in container.groups)
        return f"--user={node.user}", *groups, *(f"--env={name}={value}" for name, value in variables.items())

    async def run_operation(self, verb: str, *arguments: str) -> str:
        """Run an agent subcommand and return the value of its "result" line."""
        return (await self.run_verb(verb, *arguments, timeout_s=LONG_TIMEOUT_S)).get_value("result")

    async def save_image(self, rollback_key: str, image_id: str) -> str:
        """Add an image to the rollback data, and return the digest of the archive."""
        return (await self._run_pipeline(_SAVE_IMAGE, ("save", image_id), "store-image", rollback_key)).decode().strip()

    async def list_image(self, image_id: str) -> AgentResponse:
        """List the manifest and blobs of an image as Docker exports it, without storing the archive."""
        return AgentResponse(await self._run_pipeline(_SAVE_IMAGE, ("save", image_id), "list-image", "none"))

    async def list_stored_image_contents(self, rollback_key: str, digest: str) -> AgentResponse:
        """List the manifest and blobs of the image archive in the rollback data."""
        return await self.run_verb("list-stored-image", rollback_key, digest, timeout_s=LONG_TIMEOUT_S)

    async def load_image(self, rollback_key: str, digest: str) -> None:
        await self._run_pipeline(_LOAD_IMAGE, ("load",), "print-image", rollback_key, digest)

    async def _run_pipeline(self, script: str, arguments: Sequence[str], *agent_args: str) -> bytes:
        """Run a shell pipeline, passing it `arguments` followed by the helper container's command line."""
        argv = ("bash", "-o", "pipefail", "-c", script, *arguments, *self._build_command(agent_args))
        return self._require_success(await self._docker.run_unchecked(argv, timeout_s=LONG_TIMEOUT_S))

    async def _run(self, words: Sequence[str], stdin: bytes, timeout_s: float) -> CompletedCommand:
        return await self._docker.run_unchecked(self._build_command(words), stdin=stdin, timeout_s=timeout_s)

    def _build_command(self, agent_args: Sequence[str]) -> tuple[str, ...]:
        # With the host's process namespace, /proc/locks shows the lock of a running engine.
        run = ("docker", "run", "--rm", "--interactive", "--log-driver=none", "--pid=host", *ISOLATION_OPTIONS)
        return (
            *run,
            f"--volumes-from={self.container.id}",
            *self.build_options(),
            self.image,
            *build_agent_command(*agent_args),
        )


def build_agent_command(*agent_args: str) -> tuple[str, ...]:
    return "sh", "-c", assemble_script(*PARTS).decode(), "shardlift-host", *agent_args
