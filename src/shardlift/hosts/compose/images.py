"""Pulling, building and inspection of service images."""

import re
from dataclasses import dataclass
from typing import Any

from shardlift.errors import DriverError
from shardlift.hosts.compose.docker import LONG_TIMEOUT_S, Docker
from shardlift.hosts.compose.helper import ISOLATION_OPTIONS, PULL_REMEDY
from shardlift.hosts.compose.image_edits import ImageChange
from shardlift.hosts.compose.project import Model
from shardlift.model import Version
from shardlift.model.host_report import parse_version

_ENGINE_JAR = re.compile(r"(?m)^lib/(elasticsearch|opensearch)-(\d+\.\d+\.\d+)(?:-SNAPSHOT)?\.jar$")
_RUN = ("docker", "run", "--rm", "--network=none", "--no-healthcheck", "--entrypoint=sh")


@dataclass(frozen=True, slots=True)
class ImageContents:
    """The release, plugins and modules in an image.

    `release`: for example `opensearch:3.5.0`, or empty if the image contains no engine.
    """

    release: str
    plugins: tuple[str, ...]
    modules: tuple[str, ...]


class DockerImages:
    """The Docker images of one project."""

    def __init__(self, docker: Docker, helper_image: str) -> None:
        self._docker = docker
        self._helper_image = helper_image
        self._contents: dict[str, ImageContents] = {}
        self._outputs: dict[tuple[object, ...], bytes] = {}

    def get_staging_name(self, service: str, version: str) -> str:
        """Return the temporary name for a newly built image.

        If the image had its final name, `docker compose up -d` would start the new version before the node's upgrade.
        """
        name = re.sub(r"[^a-z0-9]+", "-", f"{self._docker.project.name}-{service}".lower()).strip("-")
        return f"shardlift-staged/{name}:{version}"

    async def stage(self, model: Model, service: str, change: ImageChange, staged: str) -> None:
        """Pull or build the new image, unless it is present."""
        if not change.builds:
            await self._docker.pull(staged)
        elif await self._docker.find_image(staged) is None:
            changed = change.apply_to(model["services"][service])
            build = {key: value for key, value in changed["build"].items() if key not in {"tags", "cache_to"}}
            platform_options: dict[str, Any] = {key: changed[key] for key in ("platform",) if key in changed}
            build_model = {
                "services": {service: platform_options | {"image": staged, "build": build}},
                "secrets": model.get("secrets", {}),
            }
            await self._docker.run_with_model(
                "shardlift-staged", build_model, "build", action=f"build the image of {service}"
            )
        await self.flush()

    async def pull_helper(self) -> None:
        if await self._docker.find_image(self._helper_image) is None:
            await self._docker.pull(self._helper_image, PULL_REMEDY)
            await self.flush()

    async def flush(self) -> None:
        """Write all images to disk. Docker records a new image before its files are there.

        A container's root directory is on the same file system as the images.
        """
        argv = ("docker", "run", "--rm", *ISOLATION_OPTIONS, "--entrypoint=sync", self._helper_image, "-f", "/")
        await self._docker.run(*argv, action="write the images to disk", timeout_s=LONG_TIMEOUT_S)

    async def read_contents(self, image: str, home: str) -> ImageContents:
        image_id = await self._docker.find_image(image)
        if image_id is None:
            raise DriverError(f"the image {image} is gone", remedy="pull or build it again, then try again")
        if image_id not in self._contents:
            script = 'cd "$1" && printf "%s\\n" lib/*.jar plugins/*/ modules/*/; :'
            output = await self._docker.run(*_RUN, image_id, "-c", script, "sh", home, action=f"inspect {image}")
            names = output.decode(errors="replace")
            engine = _ENGINE_JAR.search(names)
            matches = re.findall(r"(?m)^(plugins|modules)/([^*/\n]+)/$", names)
            plugins, modules = (
                tuple(name for kind, name in matches if kind == directory) for directory in ("plugins", "modules")
            )
            self._contents[image_id] = ImageContents(f"{engine[1]}:{engine[2]}" if engine else "", plugins, modules)
        return self._contents[image_id]

    async def read_version(self, image: str, home: str) -> Version | None:
        """Return the version of the image's engine. None if the image is not present, or has no engine."""
        if await self._docker.find_image(image) is None:
            return None
        return parse_version((await self.read_contents(image, home)).release.partition(":")[2])

    async def read_default_file(self, image: str, path: str) -> bytes | None:
        """Return a file as shipped in the image, or None if it cannot be read."""
        result = await self._docker.run_unchecked((*_RUN, image, "-c", 'cat -- "$1"', "sh", path))
        return None if result.code else result.stdout

    async def run_script(self, image_id: str, script: str, *arguments: str, stdin: bytes = b"") -> bytes:
        """Run a script in a temporary container without a network or mounts, and return its output.

        Results are cached.
        """
        key = image_id, script, arguments, stdin
        if key not in self._outputs:
            argv = (*_RUN, "--interactive", image_id, "-c", script, "sh", *arguments)
            self._outputs[key] = await self._docker.run(*argv, action=f"inspect the image {image_id[:19]}", stdin=stdin)
        return self._outputs[key]

    async def require_old_image(self, name: str, image_id: str) -> None:
        """Ensure that the image with this ID is present, pulling `name` if necessary.

        Raises DriverError if the image is still missing after the pull.
        """
        if await self._docker.find_image(image_id) is None:
            await self._docker.run_unchecked(("docker", "pull", "--quiet", name), timeout_s=LONG_TIMEOUT_S)
            await self.flush()
        if await self._docker.find_image(image_id) is None:
            raise DriverError(
                f"the old image {name} ({image_id[:19]}) was deleted, and the registry does not have it",
                remedy="load it from a backup or from another host, then try again",
            )

    async def tag(self, image: str, name: str) -> None:
        if image != name and "@" not in name:  # a digest needs no tag
            await self._docker.run("docker", "tag", image, name, action=f"tag the image {name}")

    async def remove_staging_tags(self) -> None:
        """Remove Shardlift's temporary image tags. Images with another tag or a container are kept."""
        project = self.get_staging_name("", "").partition(":")[0]
        argv = ("docker", "images", f"--filter=reference={project}-*", "--format", "{{.Repository}}:{{.Tag}}")
        staging_names = {
            self.get_staging_name(container.service, "") for container in await self._docker.list_services()
        }
        names = (await self._docker.run(*argv, action="list images")).decode().split()
        if staged := [name for name in names if f"{name.partition(':')[0]}:" in staging_names]:
            await self._docker.run_unchecked(("docker", "rmi", *staged))
