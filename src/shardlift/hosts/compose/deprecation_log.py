"""Reading of a container's deprecation log, from its log file or from its console."""

import asyncio
from dataclasses import replace
from datetime import datetime

from shardlift.engine_logs.deprecations.reading import (
    LOG_BYTES_MAX,
    LOGGING_FILE,
    find_period_start,
    parse_entries,
    summarize_entries,
    summarize_log_file,
)
from shardlift.hosts.agent.node import assemble_script
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.services import Services
from shardlift.model.access import ComposeNode
from shardlift.model.deprecation_log import DeprecationLog

CONSOLE_LINES_MAX = 50_000
_FIRST_LINE_DELAY_S = 300  # a starting engine prints something within this time
_READ_FILE = 'as_engine() { "$@"; }\nls /proc | list_open_files | print_deprecation_log'
# Print the possible entries. The last line counts all lines and the engine's records, and has the oldest time.
READ_CONSOLE = r"""docker logs --timestamps --tail "$1" "$3" 2>&1 | awk '
    NR == 1 || $1 < oldest { oldest = $1 }
    { sub(/^[^ ]* /, "") }
    /^\[[0-9][^]]*\]\[[A-Z ]*\]\[|"(component|log\.logger)":/ { records++ }
    /o\.[eo]\.d\.|search\.deprecation\./
    END { printf "\n%d %d %s", NR, records, oldest }' | tail -c "$2"
"""


async def read_container_deprecations(services: Services, node: ComposeNode, now: datetime) -> DeprecationLog:
    """Return the recent log of a running node. Raises DriverError."""
    container = await services.require_container(node.service)
    action = f"read the deprecation log of {node.service}"
    since = find_period_start(container.started_at_s, now)
    properties = await services.read_file(container, f"{node.config}/{LOGGING_FILE}")
    script = assemble_script("deprecation_log").decode() + _READ_FILE
    in_container = "docker", "exec", f"--user={node.user}", container.id
    if output := await services.docker.run(*in_container, "sh", "-c", script, action=action):
        return _mask_secrets(container, await asyncio.to_thread(summarize_log_file, output, properties, since))
    limits = str(CONSOLE_LINES_MAX), str(LOG_BYTES_MAX)
    output = await services.docker.run("sh", "-c", READ_CONSOLE, "sh", *limits, container.id, action=action)
    log = await asyncio.to_thread(summarize_console, output, properties, since, container.started_at_s)
    return _mask_secrets(container, log)


def summarize_console(output: bytes, properties: bytes | None, since: datetime, started_at_s: float) -> DeprecationLog:
    """Interpret the output of `READ_CONSOLE`."""
    content, _, footer = output.rpartition(b"\n")
    remedy = "search the container's complete log for deprecation messages, wherever it is collected"
    try:
        lines, records, oldest = footer.decode().split()
        oldest_s = datetime.fromisoformat(oldest).timestamp()
    except ValueError:
        return DeprecationLog(problem="Docker returned no log for the container", remedy=remedy)
    if records == "0":
        return DeprecationLog(problem="the container's log has no engine records in a known layout", remedy=remedy)
    entries, unread = parse_entries(content, since)
    log = summarize_entries(entries, properties, since)
    is_rotated = oldest_s > started_at_s + _FIRST_LINE_DELAY_S
    is_too_long = int(lines) >= CONSOLE_LINES_MAX and oldest_s > since.timestamp()
    if is_rotated or is_too_long or len(output) >= LOG_BYTES_MAX:
        return replace(log, problem="only the end of the container's log was read", remedy=remedy)
    return replace(log, problem=unread, remedy=remedy) if unread else log


def _mask_secrets(container: Container, log: DeprecationLog) -> DeprecationLog:
    mask = container.mask_secrets
    uses = (replace(use, message=mask(use.message), clients=tuple(map(mask, use.clients))) for use in log.uses)
    return replace(log, uses=tuple(uses))
