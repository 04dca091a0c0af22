"""Read-only checks for files that a new Kibana or Dashboards container would lose and settings that it would reject."""

import re

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.container_files import list_changed_files, report_lost_files
from shardlift.hosts.compose.findings import make_blocker, make_warning
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import parse_settings
from shardlift.messages.remedy import advise
from shardlift.model import Finding, Version

_KIBANA = "/usr/share/kibana"
_DASHBOARDS = "/usr/share/opensearch-dashboards"
_CONFIG_VARIABLES = {_KIBANA: "KBN_PATH_CONF", _DASHBOARDS: "OSD_PATH_CONF"}
# The data directory holds the enrollment CA and, in older versions, the keystore. Everything else is regenerated.
_PERSISTENT_SUFFIXES = (".keystore", ".crt", ".pem", ".key", ".p12")
_REJECTS_SUPERUSER = 8
_USER_OPTION = re.compile(r"--elasticsearch\.username[= ][\"']?([\w.@-]{1,100})")
_VARIABLE = re.compile(r"\$\{(\w{1,100})(?::(\w{1,100}))?\}")


async def check_dashboards_files(services: Services, sources: Sources, container: Container) -> Finding | None:
    """Return a finding for Kibana or Dashboards files that exist only in the container.

    This covers settings, keystores, certificates and plugins. The settings file can contain encryption keys or the
    configuration that enrollment generated.
    """
    changed = await list_changed_files(services, sources, container)
    for home in (_KIBANA, _DASHBOARDS):
        config = _find_config(container, home)
        data = f"{home}/data"
        plugins = f"{home}/plugins"
        lost = {path for path in changed if path.startswith((f"{config}/", f"{plugins}/"))}
        lost |= {path for path in changed if path.startswith(f"{data}/") and path.endswith(_PERSISTENT_SUFFIXES)}
        settings = f"{config}/opensearch_dashboards.yml"
        if settings in lost and await _is_rewritten_at_startup(services, container, settings):
            lost.remove(settings)
        if lost:
            return report_lost_files(container, lost, plugins, {config: "config", data: "data"}, "1000:0")
    return None


async def check_dashboards_user(services: Services, container: Container, target: Version) -> Finding | None:
    """Return a finding if Kibana connects as `elastic` and the target version rejects that user."""
    if target.major < _REJECTS_SUPERUSER:
        return None
    environment = container.environment
    path = f"{_find_config(container, _KIBANA)}/kibana.yml"
    remedy = advise(
        "set a password for the built-in user kibana_system, configure Kibana with that user and password, and run "
        "`docker compose up -d`. If security is disabled, remove Kibana's user and password instead"
    )
    if option := _USER_OPTION.search(container.command):
        user = option[1]
        location = "--elasticsearch.username"
    elif user := environment.get("ELASTICSEARCH_USERNAME", ""):
        location = "ELASTICSEARCH_USERNAME"
    else:
        content, location = await services.read_file(container, path) or b"", f"elasticsearch.username in {path}"
        try:
            user = parse_settings(content, "kibana.yml").get("elasticsearch.username", "")
        except DriverError as error:
            return make_warning(
                container.service, "Kibana's user is unknown", error.message, "if it is elastic, " + remedy
            )
        user = _VARIABLE.sub(lambda match: environment.get(match[1], match[2] or ""), user)
    if user.strip("\"'") != "elastic":
        return None
    reason = f"Kibana {target} does not start with the user elastic"
    return make_blocker(container.service, reason, f"{location} is elastic", remedy)


def _find_config(container: Container, home: str) -> str:
    return container.environment.get(_CONFIG_VARIABLES[home], "").rstrip("/") or f"{home}/config"


async def _is_rewritten_at_startup(services: Services, container: Container, path: str) -> bool:
    """Return whether the file's only changes are those that the entrypoint makes to disable the security plugin."""
    if container.environment.get("DISABLE_SECURITY_DASHBOARDS_PLUGIN") != "true":
        return False
    default = await services.images.read_default_file(container.image_id, path) or b""
    expected = re.sub(rb"(?m)^opensearch_security.*", b"", default).replace(b"https", b"http")
    return (await services.read_file(container, path) or b"").split() == expected.split()
