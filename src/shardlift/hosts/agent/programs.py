"""Detection of missing programs on a host. Bypasses the host agent, which may be unable to run without them."""

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import AgentResponse, NodeAgent, require_success
from shardlift.model.host_programs import PACKAGE_MANAGERS, PROGRAMS, MissingPrograms, Purpose

# These directories are the agent's PATH. The SSH user may not be allowed to execute a program that root can.
_LIST_ABSENT = r"""for name; do
    for directory in /usr/sbin /usr/bin /sbin /bin; do test ! -f "$directory/$name" || continue 2; done
    printf 'absent\t%s\n' "$name"
done"""


class MissingProgramsError(DriverError):
    """The host lacks programs that the operation requires."""

    def __init__(self, host: str, missing: MissingPrograms, purposes: Purpose) -> None:
        names = missing.select(purposes)
        cause = f"required programs are missing: {', '.join(names)}"
        super().__init__(cause, host=host, remedy=missing.advise_installation(names))
        self.missing = missing


async def find_missing_programs(agent: NodeAgent, kind: str) -> MissingPrograms:
    """Return the programs that the host lacks.

    `kind`: the installation type, or "" to check only the programs that all types use.
    """
    result = await agent.run_as_user(["sh", "-c", _LIST_ABSENT, "sh", *sorted({*PROGRAMS, *PACKAGE_MANAGERS})])
    return MissingPrograms.from_missing_names(
        AgentResponse(require_success(agent.host.name, result)).get_values("absent"), kind
    )
