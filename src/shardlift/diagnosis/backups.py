"""The backup that precedes a recovery: what it must contain, and the commands that write it. Performs no I/O."""

from collections.abc import Iterator, Mapping

from shardlift.diagnosis.compatibility import needs_legacy_layout
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.evidence import NodeEvidence
from shardlift.diagnosis.progress import DATA_MARKER, find_reusable_backup, fingerprint_data, has_data_backup
from shardlift.messages.formatting import format_size
from shardlift.messages.scripts import comment

DATA_HAS_CHANGED = 'fail "the data has changed: run shardlift diagnose again"'


class BackupPlan:
    """The backup of one node. `prefix` is the shell-quoted path of its directory, without the stamp.

    A repeated diagnosis continues the earlier backup, so that the data is copied only once.
    """

    def __init__(self, node: NodeEvidence, decision: RecoveryDecision, prefix: str, backup_suffix: str) -> None:
        self._node = node
        earlier = find_reusable_backup(node)
        self.directory = f"{prefix}-{earlier or backup_suffix}"
        self.config_archive = f"config-{backup_suffix}.tar" if earlier else "config.tar"
        self._needs_data = _needs_data_copy(node, decision)
        self._has_data = earlier is not None and has_data_backup(node, earlier)
        self._size_kib = sum(path.size_kib or 0 for path in node.data_paths)

    @property
    def is_possible(self) -> bool:
        """Whether the data can be read completely, and no other process is changing it."""
        node = self._node
        is_in_use = not node.may_have_process and any(path.is_locked for path in node.data_paths)
        is_readable = all(path.size_kib is not None and not path.foreign_owners for path in node.data_paths)
        return is_readable and not is_in_use and any(path.entries for path in node.data_paths)

    def describe(self) -> str:
        if self._needs_data and not self._has_data:
            return f"Save the configuration and the data ({format_size(self._size_kib * 1024)}) of {self._node.service}"
        return f"Save the configuration of {self._node.service}" + ". The data is already saved" * self._has_data

    def build_check(self) -> str:
        """Build a command that fails unless the backup has everything that the recovery needs."""
        name = DATA_MARKER if self._needs_data else self.config_archive
        return f'test -e {self.directory}/{name} || fail "run the backup step first"'

    def iter_commands(self, configuration: Mapping[str, str], data: Mapping[str, str]) -> Iterator[str]:
        """Yield the commands that write the backup. The arguments map archive names to commands that print them."""
        yield "umask 077"
        yield f"backup={self.directory}"
        yield 'mkdir -p "$backup"'
        yield 'cd "$backup"'
        for name, source in configuration.items():
            yield f"if test ! -e {name}; then"
            yield f"{source} >partial"
            yield "sync partial"
            yield f"mv partial {name}"
            yield "fi"
        if not self._needs_data or self._has_data:
            return
        yield f"test ! -e {DATA_MARKER} || exit 0"
        yield f"rm -f {' '.join(data)}"
        yield comment("Leave a tenth of the disk free, to stay below the high watermark.")
        yield "read size free < <(df -k --output=size,avail . | tail -n 1)"
        yield f'test $((free-size/10)) -gt {self._size_kib} || fail "no space: make $PWD a link to a larger disk"'
        yield from (f"{source} >{name}" for name, source in data.items())
        yield "sync *.tar"
        yield comment("Record which data this is, so that it is not copied again.")
        yield f"echo {fingerprint_data(self._node)} >{DATA_MARKER}"


def _needs_data_copy(node: NodeEvidence, decision: RecoveryDecision) -> bool:
    """Return false only if the release that will start has last written the data, and no step moves it."""
    if decision.target is None and node.unreadable_files:  # the steps only correct permissions
        return False
    release = decision.target or (node.installed if node.settings_problem else None)
    if release is None or decision.way_out is WayOut.SNAPSHOT:
        return True
    return release != node.written_by or node.is_upper_bound or needs_legacy_layout(node, release)
