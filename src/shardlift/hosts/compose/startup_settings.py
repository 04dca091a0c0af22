"""Reads the startup settings of an OpenSearch container, and of the container that would replace it."""

from shardlift.hosts.agent.node import parse_decimal
from shardlift.hosts.compose.services import Services
from shardlift.hosts.configuration.startup_settings import SETTINGS_FILE, parse_engine_options, parse_file_settings
from shardlift.model.access import ComposeNode
from shardlift.model.system_indices import DEFAULT_INIT, StartupSettings

# Prints the change time of the settings file, followed by all command lines.
_INSPECT = 'stat -L -c %.9Z -- "$1" || exit; for file in /proc/[0-9]*/cmdline; do cat "$file"; echo; done'


async def read_container_settings(services: Services, node: ComposeNode) -> StartupSettings:
    """Return the node's settings. Raises DriverError."""
    container = await services.require_container(node.service)
    environment = container.environment
    path = f"{node.config}/{SETTINGS_FILE}"
    files = {path: parse_file_settings(await services.read_file(container, path) or b"", environment)}
    next_file = files[path]
    if container.find_mount(path) is None:
        content = await services.images.read_default_file(container.image_id, path)
        next_file = files[f"the image's {SETTINGS_FILE}"] = parse_file_settings(content or b"", environment)
    is_configured = any(key.startswith("plugins.security") for key in next_file)
    if not is_configured and environment.get("DISABLE_INSTALL_DEMO_CONFIG") != "true":
        files["the demo configuration that the image installs"] = {DEFAULT_INIT: "true"}

    argv = ("docker", "exec", f"--user={node.user}", container.id, "sh", "-c", _INSPECT, "sh", path)
    output = await services.docker.run(*argv, action=f"read the command line of {node.service}")
    changed_at, _, command_lines = output.partition(b"\n")
    changed_at_s = parse_decimal(changed_at.decode(errors="replace"))
    is_edited = changed_at_s is None or changed_at_s > container.started_at_s
    options = parse_engine_options(command_lines, environment)
    unknown = ""
    if options is None:
        unknown = "the engine is not running in its container"
    elif await services.project.needs_recreation(node.service):
        unknown = "its service or image was changed after the container was created"
    edited = f"{path} was edited after the container started" if is_edited else ""
    return StartupSettings(options or {}, files, edited, unknown)
