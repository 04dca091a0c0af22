"""Reading of the startup settings of an OpenSearch node that runs under systemd.

The settings on disk apply to the next start. They match the running process only if no file has changed since it
started. Variables are not resolved, because changes to systemd's environment cannot be detected.
"""

from shardlift.hosts.agent.node import require_success
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.configuration.startup_settings import SETTINGS_FILE, parse_engine_options, parse_file_settings
from shardlift.model.system_indices import StartupSettings

_EDITED_FILES_MAX = 50  # as in shell/next_start.sh
# The main process may be a script that has started the engine.
_PRINT_COMMAND_LINES = r"""for pid in "$1" $(cat /proc/"$1"/task/*/children 2>/dev/null); do
    cat "/proc/$pid/cmdline"; echo
done"""


async def read_unit_settings(agent: HostAgent, unit: str) -> StartupSettings:
    """Return the node's settings. Raises DriverError."""
    content = await agent.read_config_file(unit, SETTINGS_FILE)
    report = await agent.inspect_startup(unit)
    process = await agent.fetch_process(unit)
    command_lines = await agent.run_as_user(["sh", "-c", _PRINT_COMMAND_LINES, "sh", str(process.pid)])
    options = parse_engine_options(command_lines.stdout, {})
    show = ["systemctl", "show", "-p", "NeedDaemonReload,EnvironmentFiles", "--", unit]
    properties = require_success(agent.host.name, await agent.run_as_user(show)).decode(errors="replace")
    path = f"{report.config}/{SETTINGS_FILE}"
    unit_files = [
        file
        for file in report.files_changed_since_start
        if not file.startswith(f"{report.config}/") or file in properties
    ]
    unknown = ""
    if content is None:
        unknown = f"{path} does not exist"
    elif options is None:
        unknown = "the SSH user cannot read the engine's command line in /proc"
    elif unit_files or "NeedDaemonReload=yes" in properties:
        unknown = f"{next(iter(unit_files), unit)} was edited after the node started"
    elif len(report.files_changed_since_start) >= _EDITED_FILES_MAX:
        unknown = f"many files in {report.config} were edited after the node started"
    edited = f"{path} was edited after the node started" if path in report.files_changed_since_start else ""
    return StartupSettings(options or {}, {path: parse_file_settings(content or b"", {})}, edited, unknown)
