"""The host agent client for nodes managed by systemd. `shell/head.sh` documents the agent's verbs."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date
from enum import StrEnum
from functools import cache

from shardlift.errors import DriverError
from shardlift.hosts.agent.archives import SandboxSettings, pack_rehearsal_files
from shardlift.hosts.agent.compatibility import AGENT, require_same_protocol
from shardlift.hosts.agent.full_disk import name_full_disk
from shardlift.hosts.agent.home_files import describe_carried_files, parse_home_changes
from shardlift.hosts.agent.last_start import explain_sandbox_failure, explain_unit_failure
from shardlift.hosts.agent.moves import MoveAgent
from shardlift.hosts.agent.node import (
    CAUSE_PREFIX,
    AgentResponse,
    append_tool_error,
    assemble_script,
    make_running_version_args,
    parse_decimal,
)
from shardlift.hosts.agent.places import parse_places
from shardlift.hosts.agent.programs import MissingProgramsError, find_missing_programs
from shardlift.hosts.agent.report_parser import parse_installed_package, parse_report, parse_time_span
from shardlift.hosts.protocol import CompletedCommand, Host, HostUnreachableError
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import advise
from shardlift.model import HostReport, InstalledPackage, Rehearsal
from shardlift.model.home_files import HomeChanges
from shardlift.model.host_programs import Purpose
from shardlift.model.observation import ServiceLocation
from shardlift.model.repository_storage import Place
from shardlift.releases.build_dates import parse_jar_build_date

PART_BYTES = 16 * 1024**2  # as in shell/files.sh
_REHEARSAL_TIMEOUT_S = 660.0  # up to 300 s waiting for another rehearsal, then unpacking, then up to 240 s
# /run belongs to root, and is empty after a reboot. Two installations may upload at the same time.
_UPLOAD = """umask 077 && mkdir -p "${1%/*}" && cat >"$1.$$" || exit
test "$(sha256sum <"$1.$$" | cut -c 1-64)" = "$2" && mv "$1.$$" "$1" || exit 1"""
PARTS = """head files durability arguments unit configured_paths next_start systemd guard data_entries data_paths
    staging sources installation packages deb rpm archive plugin_names plugins keystore configuration
    restore_configuration restore install_job tidy moves spare settle kept kept_release running last_start metadata
    sandbox_environment rehearsal rehearsal_inputs rollback_rehearsal ask sandbox evidence diagnosis home_files
    repair spare_records deleted_files outside_files trust_store sandbox_files jvms deprecation_log
    settings_guard package_tools dependents index_files places main"""
_NOTE_LINE_MAX = 2000  # as in shell/guard.sh


class JobState(StrEnum):
    """The state of a package installation.

    An installation is interrupted if the host reboots or its process is killed. It must then be started again.
    """

    NONE = "none"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    INTERRUPTED = "interrupted"


@dataclass(frozen=True, slots=True)
class DiscoveredEngine:
    """A running engine and its installation.

    `kind`: deb, rpm, archive or container. For a container, all other fields are empty. `version` is the running
    version. `unit` is empty if the engine was started manually.
    """

    kind: str
    package: str = ""
    version: str = ""
    unit: str = ""
    home: str = ""
    config: str = ""
    user: str = ""


@dataclass(frozen=True, slots=True)
class Installation:
    """The progress of a package installation.

    `version` is set on completion. `failure` and `remedy` are empty unless it failed. `incomplete`: it left a mix of
    two releases behind. `unfinished`: the units that cannot start until an installation is completed, each with the
    version of its backup.
    """

    state: JobState
    version: str
    failure: str
    remedy: str
    output: tuple[str, ...]
    incomplete: bool = False
    unfinished: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class InstallationOutcome:
    """What an installation did with the operator's files.

    `packaged_config_files`: the package's own versions of edited configuration files, which it has placed next to them.
    `notes`: messages about the files in the engine's home directory.
    """

    packaged_config_files: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(slots=True)
class _SelectedAgent:
    """The agent selected for a host. `command` is empty until one has been selected."""

    command: tuple[str, ...] = ()


def build_agent_script() -> bytes:
    return assemble_script(*PARTS.split())


@cache
def compute_agent_digest() -> str:
    return hashlib.sha256(build_agent_script()).hexdigest()


class HostAgent(MoveAgent):
    """A client for the agent on a systemd host."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._selected = _SelectedAgent()  # shared with the copy that `retrying_agent` returns

    async def discover_engine(self, pid: int) -> DiscoveredEngine:
        """Return the installation of a running engine, given the PID that it reports (which may be container-local)."""
        response = AgentResponse(await self._call("find", str(pid)))
        return DiscoveredEngine(**{name: response.get_value(name) for name in DiscoveredEngine.__slots__})

    async def inspect_host(self, unit: str) -> HostReport:
        """Collect the host facts that affect an upgrade. The only side effect is a package index refresh."""
        return await self._read_report("inspect", unit, timeout_s=300)

    async def inspect_startup(self, unit: str) -> HostReport:
        """Collect only the host facts that affect the next start. Read-only, and queries no package repository."""
        return await self._read_report("startable", unit, timeout_s=60)

    async def _read_report(self, verb: str, unit: str, *, timeout_s: float) -> HostReport:
        try:
            report = parse_report(AgentResponse(await self._call(verb, unit, timeout_s=timeout_s)), unit)
        except HostUnreachableError:
            raise
        except DriverError:  # the agent reports a misleading cause if basic programs are missing
            await self.require_programs(Purpose.BASIC)
            raise
        missing = await find_missing_programs(self, report.installed.kind)
        return replace(report, missing_programs=missing)

    async def require_programs(self, purposes: Purpose, kind: str = "") -> None:
        """Raise MissingProgramsError if the host lacks any required program.

        The required programs depend on the planned operations (`purposes`) and the installation type (`kind`).
        """
        missing = await find_missing_programs(self, kind)
        if missing.select(purposes):
            raise MissingProgramsError(self.host.name, missing, purposes)

    async def fetch_installed_package(self, unit: str) -> InstalledPackage:
        return parse_installed_package(AgentResponse(await self._call("installed", unit)))

    async def find_home_changes(self, unit: str, manifest: bytes = b"") -> HomeChanges:
        """Compare the engine's home directory with its package, or with the `manifest` of its archive. Read-only."""
        return parse_home_changes(AgentResponse(await self._call("changed-files", unit, stdin=manifest, timeout_s=600)))

    async def stage_trust_store(self, unit: str) -> bool:
        """Stage the original of a changed JDK trust store. Return True if its package must be staged first."""
        return bool(AgentResponse(await self._call("stage-trust-store", unit, timeout_s=600)).get_rows("lacks"))

    async def stage_default_config(self, unit: str, name: str) -> bool:
        """Stage the original of an edited configuration file. Return True if its package must be staged first."""
        return bool(AgentResponse(await self._call("stage-default", unit, name, timeout_s=600)).get_rows("lacks"))

    async def stage_original_units(self, unit: str) -> None:
        """Extract the originals of edited units from the installed package, which must be staged."""
        await self._call("stage-units", unit, timeout_s=600)

    async def require_restorable(self, unit: str, running: str) -> None:
        """Raise DriverError if the programs or plugins of the running version cannot be restored.

        This applies to a node that is still running a version that is no longer installed.
        """
        await self._call(*make_running_version_args(running), "restorable", unit)

    async def read_variable(self, unit: str, name: str) -> str:
        """Return a variable of the unit's environment, or an empty string if it is unset."""
        return AgentResponse(await self._call("variable", unit, name)).get_value("value")

    async def list_data_dirs(self, unit: str) -> tuple[str, ...]:
        return AgentResponse(await self._call("installed", unit)).get_values("data")

    async def stage_package(self, package: str, version: str) -> None:
        """Download and verify a package from the host's own repository, without installing it.

        The node may be running.
        """
        await self._call("stage", package, version, timeout_s=3600)

    async def upload_part(self, package: str, version: str, file: str, part: int, content: bytes) -> None:
        """Upload one part of a file. Parts must be sent in order, starting at 0.

        Every part except the last has a size of `PART_BYTES`. `file`: deb, rpm, tar (for an archive) or a plugin name.
        """
        await self._call("receive", package, version, file, str(part), stdin=content, timeout_s=600)

    async def finish_upload(self, package: str, version: str, file: str, sha256: str) -> None:
        """Verify the checksum of an uploaded file and mark it as staged."""
        await self._call("received", package, version, file, sha256, timeout_s=300)

    async def read_default_config(self, unit: str, package: str, version: str, name: str) -> bytes | None:
        """Return a configuration file as shipped in a staged or installed release, or None if it has no such file."""
        return await self._read_file("packaged", unit, package, version, name)

    async def rehearse_start(
        self,
        unit: str,
        package: str,
        version: str,
        files: Mapping[str, bytes],
        *,
        metadata: bool = True,
        settings: SandboxSettings | None = None,
    ) -> Rehearsal:
        """Test-start a copy of the node with the staged or installed version, then stop it.

        `files`: the files to use in place of the node's own.
        `metadata`: whether to start with a fresh copy of the node's metadata instead of empty data directories.
        `settings`: without them, the host agent applies its own cache size limits.
        """
        args = ("rehearse", unit, package, version, "yes" if metadata else "no")
        return await self._run_rehearsal(args, files, settings)

    async def rehearse_rollback(
        self, rollback_key: str, unit: str, settings: SandboxSettings | None = None
    ) -> Rehearsal:
        """Test-start a copy of the node from the release, configuration and metadata in its rollback data."""
        return await self._run_rehearsal(("rehearse-rollback", rollback_key, unit), {}, settings)

    async def _run_rehearsal(
        self, args: Sequence[str], files: Mapping[str, bytes], settings: SandboxSettings | None
    ) -> Rehearsal:
        response = AgentResponse(
            await self._call(*args, stdin=pack_rehearsal_files(files, settings), timeout_s=_REHEARSAL_TIMEOUT_S)
        )
        rehearsal = Rehearsal(
            starts={"yes": True, "no": False}.get(response.get_value("starts")),
            cause=explain_sandbox_failure(response),
            is_cached=response.get_value("earlier") == "yes",
            served_certificates=tuple((address, certificate) for address, certificate in response.get_rows("served")),
            has_metadata=response.get_value("metadata") == "copied",
            unchecked_reason=response.get_value("unchecked"),
            tls_failed=response.get_value("tls") == "failed",
            start_s=parse_decimal(response.get_value("seconds")),
            start_limit_s=parse_time_span(response.get_value("start_limit")),
        )
        return rehearsal.with_missing_files(response.get_value("incomplete"))

    async def run_sandbox_verb(self, *arguments: str, stdin: bytes, timeout_s: float) -> bytes:
        """Run one of the agent's sandbox subcommands and return its raw output."""
        return await self._call(*arguments, stdin=stdin, timeout_s=timeout_s)

    async def list_staged_files(self, package: str, version: str) -> frozenset[str]:
        """Return the staged files of a release, by the names under which they are uploaded."""
        return frozenset(AgentResponse(await self._call("staged", package, version)).get_values("staged"))

    async def read_build_date(self, package: str, version: str) -> date | None:
        """Return the build date of a staged release, or None if it is not staged."""
        return parse_jar_build_date(await self._call("staged-jar", package, version))

    async def start(self, unit: str) -> None:
        """Request an engine start without waiting. Poll the process state for the outcome."""
        await self._call("start", unit)

    async def explain_exit(self, unit: str) -> str:
        """Return the cause of the last failed start, or an empty string if it is unknown."""
        return explain_unit_failure(AgentResponse(await self._call("last-start", unit)))

    async def write_note(self, task_id: str, unit: str, lines: Sequence[str]) -> None:
        """Add comment lines to the systemd drop-in file that keeps the engine stopped.

        If the engine has not been stopped yet, the lines are added when it is stopped.
        """
        text = "".join(f"{_sanitize_note_line(line)}\n" for line in lines).encode()
        await self._call("note", task_id, unit, hashlib.sha256(text).hexdigest(), stdin=text)

    async def list_dependent_units(self, unit: str) -> tuple[str, ...]:
        """Return the running units that systemd would stop together with the engine."""
        return AgentResponse(await self._call("dependents", unit)).get_values("dependent")

    async def start_dependent_units(self, unit: str, names: Sequence[str]) -> tuple[str, ...]:
        """Start these units, and return those that have failed. Raises DriverError unless the engine is running."""
        return AgentResponse(await self._call("start-dependents", unit, stdin=_join_lines(names))).get_values("failed")

    async def find_missing_files(self, unit: str, paths: Sequence[str]) -> tuple[str, ...]:
        return AgentResponse(await self._call("missing-files", unit, stdin=_join_lines(paths))).get_values("missing")

    async def inspect_directories(self, unit: str, paths: Sequence[str]) -> dict[str, Place]:
        return parse_places(AgentResponse(await self._call("places", unit, stdin=_join_lines(paths))), unit)

    async def find_service(self, unit: str) -> ServiceLocation:
        response = AgentResponse(await self._call("installed", unit))
        return ServiceLocation(unit, *map(response.get_value, ("account", "home", "config")))

    async def list_other_engines(self, unit: str) -> tuple[str, ...]:
        """Return the units of the other engines that run on the host."""
        return tuple(row[-1] for row in AgentResponse(await self._call("neighbours", unit)).get_rows("neighbour"))

    async def reboot(self, task_id: str, unit: str) -> bool:
        """Request a reboot of the host, and return whether the reboot has happened.

        Repeated calls with the same `task_id` do not reboot the host again. The engine stays stopped until `start` is
        called.
        """
        return AgentResponse(await self._call("reboot", task_id, unit)).get_value("rebooted") == "yes"

    async def has_rebooted(self, task_id: str, unit: str) -> bool:
        """Return whether the reboot requested with this `task_id` has happened, without triggering one."""
        return AgentResponse(await self._call("rebooted", task_id, unit)).get_value("rebooted") == "yes"

    async def run_preflight_check(self, task_id: str, unit: str, package: str, version: str) -> None:
        """Raise DriverError if an installation could not start. Waits up to two minutes for another package manager."""
        await self._call("preflight", task_id, unit, package, version, timeout_s=300)

    async def start_installation(self, task_id: str, unit: str, package: str, version: str) -> bool:
        """Start installing a staged package. Return False if this version was already installed.

        The installation survives a lost connection; poll it with `poll_installation`. The unit must be stopped and
        backed up, and cannot be started until the installation is complete. Installing the backed-up version restores
        its programs, plugins and configuration.
        """
        response = AgentResponse(await self._call("install", task_id, unit, package, version, timeout_s=120))
        return response.get_row("before", 2) != [version, "installed"]

    async def poll_installation(self, task_id: str) -> Installation:
        response = AgentResponse(await self._call("installing", task_id))
        state, version = response.get_row("state", 2)
        output = response.get_values("output")
        failure, remedy = response.get_value("failure"), response.get_value("remedy")
        if state == JobState.FAILED:
            failure, remedy = name_full_disk(append_tool_error(failure or state, output), remedy, output)
        return Installation(
            JobState(state),
            version,
            failure,
            remedy,
            output,
            incomplete=bool(response.get_value("incomplete")),
            unfinished=tuple((unit, saved) for unit, saved in response.get_rows("unfinished")),
        )

    async def finish_configuration(self, task_id: str, unit: str) -> InstallationOutcome:
        """Mark the configuration as complete, which allows the engine to be started again."""
        response = AgentResponse(await self._call("finish", task_id, unit))
        return InstallationOutcome(response.get_values("proposed"), tuple(describe_carried_files(response)))

    async def find_revert_obstacle(self, task_id: str, unit: str) -> str:
        """Return why the old version must not be restored, or an empty string."""
        response = AgentResponse(await self._call("revert", task_id, unit))
        if response.get_rows("opened"):
            return "the new version has already opened its data"
        return "an earlier attempt has failed" if response.get_rows("refused") else ""

    async def require_revertible(self, task_id: str, unit: str) -> None:
        """Raise DriverError unless the backup exists and the node's data directories can be emptied. Read-only."""
        await self._call("revertible", task_id, unit)

    async def clean_up(self, task_id: str) -> None:
        """Remove the files that were created on the host under the given `task_id`.

        Staged packages are also removed, unless another task uses them.
        """
        await self._call("tidy", task_id)
        self._selected.command = ()  # the last task on a host removes the agent that we uploaded

    async def _run(self, words: Sequence[str], stdin: bytes, timeout_s: float) -> CompletedCommand:
        """Run an agent subcommand, selecting the agent again and retrying once if it could not be run.

        This is necessary because a reboot removes an uploaded agent.
        """
        selected = self._selected
        known = bool(selected.command)
        if not known:
            selected.command = await self._select_agent()
        result = await self.host.run_as_root([*selected.command, *words], stdin=stdin, timeout_s=timeout_s)
        if result.code and known and not _is_agent_error(result):
            selected.command = await self._select_agent()
            result = await self.host.run_as_root([*selected.command, *words], stdin=stdin, timeout_s=timeout_s)
        return result

    async def _select_agent(self) -> tuple[str, ...]:
        """Return the command of the agent to use.

        Prefers this release's agent, uploading it if necessary, and falls back to the installed one. Raises
        AgentMismatchError if that has another protocol.
        """
        probe = await self.host.run_as_root([AGENT, "version"], timeout_s=30)
        if probe.code == 0 and AgentResponse(probe.stdout).get_value("digest") == compute_agent_digest():
            return (AGENT,)
        uploaded = f"/run/shardlift-host/agent-{compute_agent_digest()[:16]}"
        try:
            upload = await self.host.run_as_root(
                ["sh", "-c", _UPLOAD, "sh", uploaded, compute_agent_digest()], stdin=build_agent_script(), timeout_s=30
            )
        except HostUnreachableError:
            raise
        except DriverError:  # sudo allows only the installed agent, or nothing
            if _is_agent_error(probe):
                self._require_success(probe)
            if probe.code:
                raise
        else:
            if upload.code == 0:
                return ("sh", uploaded)
            if probe.code:
                raise DriverError(
                    f"the host agent is missing, and Shardlift cannot upload it: {upload.stderr[-300:]}",
                    host=self.host.name,
                    remedy=advise("ask an administrator to run the commands that `shardlift host sudoers` prints"),
                )
        require_same_protocol(self.host.name, AgentResponse(probe.stdout))
        return (AGENT,)


def _join_lines(lines: Sequence[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode()


def _is_agent_error(result: CompletedCommand) -> bool:
    """Return whether the agent itself reported the failure.

    Searching for the agent's name is not enough, because sudo's "command not found" message also contains it.
    """
    return any(line.startswith(CAUSE_PREFIX) for line in result.stderr.splitlines())


def _sanitize_note_line(line: str) -> str:
    """Sanitize a line of a recovery note so that the host agent accepts it.

    An overlong line is truncated and marked as such, so that an operator does not copy an incomplete request from it.
    """
    text = to_printable(line).encode("ascii", "backslashreplace").decode()
    if len(text) > _NOTE_LINE_MAX:
        return f"(truncated) {text[: _NOTE_LINE_MAX // 2]}..."
    return text.rstrip("\\ ")
