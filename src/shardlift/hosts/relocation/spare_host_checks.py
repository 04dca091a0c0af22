"""Checks that a spare host has the directories, mounts and users that a node requires. Performs no I/O."""

from collections.abc import Iterator, Sequence
from functools import partial

from shardlift.hosts.agent.moves import Footprint, NodeDirectory, PathStatus, Row, SpareHostReport
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command, quote_name, to_printable
from shardlift.messages.remedy import advise, get_commands
from shardlift.model import Finding, Severity

RULE = "spare_host_fits"
_PACKAGED_MAP_COUNT = 262_144  # every vendor package sets at least this value
_SHARED_FILE_SYSTEMS = (
    "nfs",
    "cifs",
    "smb",
    "ceph",
    "fuse.",
    "glusterfs",
    "lustre",
    "gpfs",
    "gfs2",
    "ocfs2",
    "virtiofs",
    "9p",
)


def _build_finding(severity: Severity, host: str, reason: str, evidence: str, remedy: str) -> Finding:
    return Finding(
        RULE,
        severity,
        host,
        to_printable(reason),
        to_printable(evidence),
        to_printable(remedy),
        commands=get_commands(remedy),
    )


make_blocker = partial(_build_finding, Severity.BLOCK)
make_warning = partial(_build_finding, Severity.WARN)


def build_spare_host_queries(old: Footprint) -> Iterator[Row]:
    """Yield the queries to run on a spare host for `check_spare_host` and the certificate checks."""
    yield ("account", *old.account)
    yield from (
        ("path", path)
        for path in dict.fromkeys((old.config, *(directory.path for directory in old.directories), *old.requirements))
    )
    yield from (("certificate", path) for path in dict.fromkeys(path for path, _ in old.certificates.values()))
    yield from old.owners


def check_spare_host(node: str, host: str, old: Footprint, new: SpareHostReport) -> Iterator[Finding]:
    """Yield findings for the node's requirements that the host does not meet, except for certificates."""
    node, (user, _, group, _) = quote_name(node), old.account
    for directory in (NodeDirectory("config", old.config, "/", "", writable=False), *old.directories):
        if (status := new.paths.get(directory.path)) is not None:
            yield from _check_directory(node, host, user, directory, status)
    missing = [path for path in old.requirements if new.paths[path].state in {"missing", "locked"}]
    if missing:
        reason = f"{node} uses {format_names(missing)}, which is missing on {host}"
        yield make_warning(
            host,
            reason,
            "Shardlift does not copy programs, or files of other users",
            "install them on the new host first",
        )
    if old.unreadable_files:
        reason = f"{format_names(old.unreadable_files)} of {node} will not be copied"
        yield make_warning(host, reason, f"the user {user} cannot read them", "copy them manually after the move")
    lacks = [
        f"the {kind} {name}"
        for kind, name in new.missing_accounts
        if (kind, name) not in {("user", user), ("group", group)}
    ]
    if lacks:
        reason = f"{host} does not have {format_names(lacks)}, so their files will be owned by root"
        yield make_warning(host, reason, f"{node} has them on its current host", "create them on the new host first")
    if old.map_count > max(new.map_count, _PACKAGED_MAP_COUNT):
        yield make_warning(
            host,
            f"{node} has a higher vm.max_map_count than it will have on {host}",
            f"{old.map_count} and {max(new.map_count, _PACKAGED_MAP_COUNT)}",
            # The last file name wins, and the package's file sorts after all numbered ones.
            f"set vm.max_map_count={old.map_count} in /etc/sysctl.d/zz-search.conf on the new host, and run "
            "`sysctl --system`",
        )


def _check_directory(
    node: str, host: str, user: str, directory: NodeDirectory, status: PathStatus
) -> Iterator[Finding]:
    path = directory.path
    used = f"{node} uses {directory.path}"
    if status.state == "closed":
        chmod = command("chmod o+x {}", status.deepest_reachable)
        yield make_blocker(
            host,
            f"the user {user} cannot enter {status.deepest_reachable}",
            used,
            advise("run `{}` on {}", chmod, host),
        )
    elif (
        directory.kind == "repo"
        and directory.mount != "/"
        and (status.mount == "/" or status.state in {"missing", "locked"})
    ):
        absent = status.state in {"missing", "locked"}
        yield (make_blocker if absent or directory.file_system.startswith(_SHARED_FILE_SYSTEMS) else make_warning)(
            host,
            f"the snapshot directory {path} {'does not exist' if absent else 'is on the system disk'} on {host}",
            f"{node} has it in path.repo, on the {directory.file_system} mount {directory.mount}",
            f"mount it on {host}, and add it to /etc/fstab",
        )
    elif status.state == "locked" or (directory.writable and _is_readonly(directory, status)):
        install = command("install -d -o {} {}", user, path)
        if directory.kind == "repo":  # other hosts write there, too
            remedy = f"mount it read-write, and give {user} the same UID as on the other hosts"
        else:
            remedy = advise("create the user {} on {} if it is missing, and run `{}`", user, host, install)
        yield make_blocker(host, f"the user {user} cannot write to {path}", used, remedy)
    elif directory.kind == "data" and status.has_entries:
        yield make_blocker(
            host, f"the data directory {path} is not empty", used, "find out whose data this is, and move it elsewhere"
        )
    elif directory.kind == "data" and directory.mount != "/" and status.mount == "/":
        yield make_warning(
            host,
            f"the data directory {path} will be on the system disk of {host}",
            f"{node} has it on the mount {directory.mount}",
            f"if {host} has a disk for it, mount that first",
        )


def _is_readonly(directory: NodeDirectory, status: PathStatus) -> bool:
    """Return whether the node would be unable to write to the directory on the new host.

    This includes a snapshot directory that would need a new owner, because Shardlift never changes its ownership.
    """
    return status.state == "readonly" or (status.state == "adoptable" and directory.kind == "repo")


def warn_about_dependent_units(node: str, units: Sequence[str]) -> tuple[Finding, ...]:
    reason = "these units on its old host stop together with the engine, and stay stopped after the move"
    remedy = "move them too, or remove their dependency on the engine"
    return (_build_finding(Severity.WARN, node, reason, format_names(units), remedy),) if units else ()
