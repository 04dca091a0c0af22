"""Stops the containers of a service."""

from __future__ import annotations

from shardlift.hosts.agent.node import now_s
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.protocol import Stopped
from shardlift.system.deadlines import STOP_CHECK_VALID_S
from shardlift.system.pausing import limit_pause

_KILLED = 137


async def stop_service(docker: Docker, service: str, timeout_s: float) -> Stopped:
    started_s = now_s()
    with limit_pause(STOP_CHECK_VALID_S):
        active = [one.id for one in await docker.list_services(service) if one.is_active]
    if not active:
        return Stopped(already=True, killed=False, took_s=now_s() - started_s)
    script = 'docker stop -t "$0" "$@" >/dev/null && docker inspect --format "{{.State.ExitCode}}" "$@"'
    argv = ("sh", "-c", script, f"{timeout_s:.0f}", *active)
    codes = await docker.run(*argv, action=f"stop {service}", timeout_s=timeout_s + 60)
    return Stopped(already=False, killed=_KILLED in map(int, codes.split()), took_s=now_s() - started_s)
