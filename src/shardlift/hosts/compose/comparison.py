"""The sandbox that runs query comparisons for a Compose project.

The sandbox is a new single-node cluster with security disabled, created from a service's images.
"""

import posixpath
from collections.abc import Awaitable, Callable, Sequence

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.sandbox import LaunchSpec, NodeCopy
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import list_settings, parse_settings
from shardlift.hosts.compose.state import ServicePlan
from shardlift.hosts.configuration.change import encode_config
from shardlift.hosts.protocol import Sandbox
from shardlift.hosts.sandbox_protocol import select_query_settings, send_sandbox_requests
from shardlift.model import Image
from shardlift.model.access import ComposeNode
from shardlift.model.comparison import Reply, Request, SandboxCapacity, can_affect_results

_PORT = 19200
_START_TIMEOUT_S = 600
_SECRETS = ("ELASTIC_PASSWORD", "ELASTIC_PASSWORD_FILE", "KEYSTORE_PASSWORD", "DISABLE_SECURITY_PLUGIN")
_SWITCHES = {
    "opensearch-security": ("plugins.security.disabled", "true"),
    "opendistro_security": ("opendistro_security.disabled", "true"),
    "x-pack-security": ("xpack.security.enabled", "false"),
    "x-pack-ml": ("xpack.ml.enabled", "false"),
}


class ComposeSandbox(Sandbox):
    """A comparison sandbox that runs in a container.

    The `stage` callback pulls or builds the Docker image for a release and returns the node's upgrade plan.
    """

    def __init__(
        self, services: Services, node: ComposeNode, engine: str, stage: Callable[[Image], Awaitable[ServicePlan]]
    ) -> None:
        self._services = services
        self._node = node
        self._stage = stage
        self._copy = NodeCopy(services, node)
        self._settings_file = f"{engine}.yml"
        self._plans: dict[str, ServicePlan] = {}

    async def fetch_capacity(self) -> SandboxCapacity:
        services = self._services
        container = await self._services.require_container(self._node.service)
        await services.pull_helper_image()
        response = await services.make_helper(self._node, container).run_verb("room", "-")
        disk, free = (int(kib) * 1024 for kib in response.get_row("disk_kib", 2))
        release = (await services.images.read_contents(container.image_id, self._node.home)).release
        memory = int(response.get_value("memory_kib")) * 1024
        repositories = await self._list_repositories(container)
        return SandboxCapacity("", release, memory, free, disk, shares_data_disk=True, repositories=repositories)

    async def stage_release(self, image: Image) -> None:
        container = await self._services.require_container(self._node.service)
        if (await self._services.images.read_contents(container.image_id, self._node.home)).release != image.reference:
            self._plans[image.reference] = await self._stage(image)

    async def start(
        self, release: str, *, heap_mib: int, deadline_s: int, free_mib: int, keeps_data: bool
    ) -> str | None:
        services = self._services
        node = self._node
        plan = self._plans.get(release)
        name = self._settings_file
        container = await services.require_container(node.service)
        image = plan.staged if plan else container.image_id
        files = {file: encode_config(edit.after) for file, edit in plan.settings.files.items()} if plan else {}
        content = files.get(name) or await services.read_file(container, f"{node.config}/{name}") or b""
        files[name] = select_query_settings(content, name)
        changed = {**container.environment, **(plan.settings.environment if plan else {})}
        environment: dict[str, str | None] = dict.fromkeys((*list_settings(changed), *_SECRETS))
        environment |= {key: value for key, value in list_settings(changed).items() if can_affect_results(key)}
        contents = await services.images.read_contents(image, node.home)
        environment |= dict(
            _SWITCHES[component] for component in (*contents.plugins, *contents.modules) if component in _SWITCHES
        )
        environment |= {
            "DISABLE_INSTALL_DEMO_CONFIG": "true",
            "cluster.name": "sandbox",
            "node.name": "sandbox",
            "discovery.type": "single-node",
            "network.host": "127.0.0.1",
            "http.port": str(_PORT),
            "cluster.routing.allocation.disk.threshold_enabled": "false",
            "path.data": node.data_paths[0],
            "path.repo": ",".join(await self._list_repositories(container)) or None,
        }
        if not keeps_data:
            await self._copy.create(container, idle_s=deadline_s, free_mib=free_mib)
        await self._copy.populate_volumes(metadata=False)
        await self._copy.run_in_supervisor("remove-keystore")
        model = await services.project.preview(apply=plan.edits if plan else ())
        launch = LaunchSpec(model, image, _PORT, heap_mib, _START_TIMEOUT_S, environment, files)
        return await self._copy.start(container, launch)

    async def send_requests(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        async def send_batch(sent: bytes, timeout_s: float) -> bytes:
            return await self._copy.run_in_supervisor("ask", str(_PORT), str(each_s), stdin=sent, timeout_s=timeout_s)

        return await send_sandbox_requests(self._services.docker.host.name, requests, each_s, send_batch)

    async def remove(self, *, cleanup: bool) -> None:
        await self._copy.remove()
        if cleanup and (await self._services.state.read()).upgrade is None:
            await self._services.images.remove_staging_tags()

    async def _list_repositories(self, container: Container) -> tuple[str, ...]:
        """Return the `path.repo` directories that are visible in the sandbox."""
        content = await self._services.read_file(container, f"{self._node.config}/{self._settings_file}")
        try:
            settings = parse_settings(content or b"", self._settings_file) | list_settings(container.environment)
        except DriverError:
            return ()
        paths = (posixpath.join(self._node.home, path) for path in settings.get("path.repo", "").split(",") if path)
        mounts = {path: container.find_mount(path) for path in paths}
        return tuple(path for path, mount in mounts.items() if mount and mount.target not in self._node.data_paths)
