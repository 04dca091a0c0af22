"""Diagnosis of why a container exited, based on its Docker state and its log."""

from shardlift.engine_logs.failure_cause import ProcessExit, explain_exit
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.services import Services

_LINES = 400
_EVENT_MARGIN_S = 60
_EVENT = '{{.Action}} {{index .Actor.Attributes "exitCode"}}'


async def explain_container_exit(services: Services, container: Container) -> str:
    """Return the cause of the container's last exit, or an empty string.

    The log is filtered by time, because it also contains other runs.
    """
    started = f"{container.started_at_s:.6f}"
    if container.status != "running":
        log = await services.read_log(container, _LINES, f"--since={started}")
        return explain_exit(ProcessExit(container.exit_code, container.oom_killed), log)
    if not container.restart_count:
        return ""
    log = await services.read_log(container, _LINES, f"--until={started}")
    return explain_exit(await _read_previous_exit(services, container), log)


async def _read_previous_exit(services: Services, container: Container) -> ProcessExit:
    """Read the previous exit status from Docker's events, because an automatic restart resets the container state."""
    period = f"--since={container.finished_at_s - _EVENT_MARGIN_S:.6f}", f"--until={container.started_at_s:.6f}"
    filters = (
        f"--filter={condition}" for condition in (f"container={container.id}", "event=start", "event=oom", "event=die")
    )
    result = await services.docker.run_unchecked(("docker", "events", *period, *filters, f"--format={_EVENT}"))
    exit_info = ProcessExit()
    oom_killed = False
    for line in result.stdout.decode(errors="replace").splitlines():
        action, _, code = line.partition(" ")
        if action == "die" and code.isdecimal():
            exit_info = ProcessExit(int(code), oom_killed)
        oom_killed = action == "oom"
    return exit_info
