"""Graceful shutdown of a service's containers.

Docker signals only process 1. If a shell started the engine without `exec`, the engine never receives the signal and is
killed. The entrypoints of OpenSearch 1.3.7 to 1.3.16 and 2.5 to 2.14 do this, as do many custom commands.
"""

import copy
import re

from shardlift.hosts.agent.node import get_loop_time
from shardlift.hosts.compose.docker import Docker, build_command_error
from shardlift.hosts.guards import deliver_stop
from shardlift.hosts.protocol import CompletedCommand, HostUnreachableError, StopResult

_KILLED = 137
# Prints the ID, parent and kind of each process. The root mount excludes containers that share the namespace.
_LIST_PROCESSES = r"""exec 2>/dev/null
read -r own </proc/self/mountinfo
for process in /proc/[0-9]*; do
    read -r root <$process/mountinfo && test "$root" = "$own" && read -r stat <$process/stat || continue
    kind=
    while IFS= read -r -d '' word; do
        case $kind:$word in
        :sh | :bash | :*/sh | :*/bash | :*/dash) kind=shell ;;
        :*) kind=other ;;
        other:-Des.path.home=* | other:-Dopensearch.path.home=*) kind=engine ;;
        engine:*.PerformanceAnalyzerApp) kind=agent ;;
        esac
    done <$process/cmdline
    set -- ${stat##*) }
    echo "${process#/proc/} $2 $kind"
done"""
_TERMINATE = 'kill "$@"; while test $SECONDS -lt "$0" && kill -0 "$@"; do sleep 0.2; done'
# `docker kill` suspends the restart policy, with any signal unless the container has its own stop signal. SIGCONT has
# no other effect, whereas SIGTERM can end the shell, and the container with it.
_STOP_ENGINE = """script=$1 container=$2 && shift 2
signal=$(docker inspect --format '{{.Config.StopSignal}}' "$container" 2>/dev/null)
docker kill --signal "${signal:-CONT}" "$container" && docker exec "$container" bash -c "$script" "$@"
"""
_STOP = 'docker stop -t "$0" "$@" >/dev/null && docker inspect --format "{{.State.ExitCode}}" "$@"'
_EXPIRED = "expired"
_EXPIRY = 'test "$(date +%s)" -le {last_s} || {{ echo ' + _EXPIRED + " >&2; exit 1; }}\n"
_SHELL_EXIT_S = 5


async def stop_service(docker: Docker, service: str, timeout_s: float) -> StopResult:
    started_s = get_loop_time()
    once = copy.copy(docker)
    once.retry_s = 0
    listings: list[list[str]] = []

    async def is_running() -> bool:
        listings.append([candidate.id for candidate in await once.list_services(service) if candidate.is_active])
        return bool(listings[-1])

    async def send(limit_s: float) -> bool:
        return bool(listings[-1]) and await _stop_containers(once, service, listings[-1], timeout_s, limit_s)

    killed = await deliver_stop(is_running, send, retry_s=docker.retry_s)
    return StopResult(already_done=not listings[0], killed=killed, took_s=get_loop_time() - started_s)


async def _stop_containers(docker: Docker, service: str, ids: list[str], timeout_s: float, limit_s: float) -> bool:
    """Stop the containers, and return whether one was killed.

    Docker responds only after the exit, so no timeout can enforce `limit_s`. The host's own clock does.
    """
    started_s = get_loop_time()
    host_time_s = int(await docker.run("date", "+%s", action="read the time"))
    expiry = _EXPIRY.format(last_s=int(host_time_s + limit_s - (get_loop_time() - started_s)))

    async def run_unless_expired(script: str, *arguments: str, wait_s: float) -> CompletedCommand:
        result = await docker.run_unchecked(("sh", "-c", script, *arguments), timeout_s=wait_s + 60)
        if result.stderr.strip() == _EXPIRED:
            raise HostUnreachableError(
                f"the stop of {service} did not reach {docker.host.name} within {limit_s:.0f} s",
                remedy=f"find out why {docker.host.name} is slow, then try again",
            )
        return result

    wrapped = {
        container: pids
        for container in ids
        if timeout_s and (pids := await _find_shell_started_engine_pids(docker, container))
    }
    for container, pids in wrapped.items():  # this fails when the container exits, so only `docker stop` counts
        arguments = ("sh", _TERMINATE, container, f"{timeout_s:.0f}", *pids)
        await run_unless_expired(expiry + _STOP_ENGINE, *arguments, wait_s=timeout_s)
    left_s = max(timeout_s - (get_loop_time() - started_s), _SHELL_EXIT_S) if wrapped else timeout_s
    result = await run_unless_expired(_STOP if wrapped else expiry + _STOP, f"{left_s:.0f}", *ids, wait_s=left_s)
    if result.code:
        raise build_command_error(f"cannot stop {service}", result, host=docker.host.name)
    return _KILLED in map(int, result.stdout.split())


async def _find_shell_started_engine_pids(docker: Docker, container: str) -> list[str]:
    result = await docker.run_unchecked(("docker", "exec", container, "bash", "-c", _LIST_PROCESSES))
    return parse_shell_started_engine_pids(result.stdout.decode(errors="replace"))


def parse_shell_started_engine_pids(listing: str) -> list[str]:
    """Return the PIDs of the engine processes that were started by a shell.

    A server process that runs under Elasticsearch's launcher is excluded, because the launcher stops it.
    """
    processes = {pid: (parent, kind) for pid, parent, kind in re.findall(r"(?m)^(\d+) (\d+) (\w+)$", listing)}

    def list_ancestor_kinds(pid: str) -> set[str]:
        kinds: dict[str, str] = {}
        while (pid := processes[pid][0]) in processes and pid not in kinds:
            kinds[pid] = processes[pid][1]
        return set(kinds.values())

    engines = [pid for pid, (_, kind) in processes.items() if kind == "engine"]
    return [pid for pid in engines if list_ancestor_kinds(pid) & {"shell", "engine"} == {"shell"}]
