"""Recognition of what the steps of earlier diagnoses have done. Performs no I/O.

Shardlift stores no diagnosis, so this relies on the files that the steps leave. Every successful start rewrites the
node metadata. A file that is older than that belongs to a recovery that has ended.
"""

import math
import re
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress

from shardlift.diagnosis.byte_reader import FormatError
from shardlift.diagnosis.data_paths import decode_content, decode_text
from shardlift.diagnosis.evidence import NodeEvidence, RecoveryTraces, SetAsideKeystore
from shardlift.diagnosis.metadata_files import parse_keystore_header
from shardlift.hosts.agent.node import AgentResponse, parse_decimal
from shardlift.model import EngineKind
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.keystore_formats import can_read_keystore

DATA_MARKER = "complete"
_PROGRESS_DIR = re.compile(r"[a-z]{1,20}-[0-9.]{1,20}installing")
_STAMP = re.compile(r"[0-9]{8}-[0-9]{6}")


def parse_traces(response: AgentResponse, engine: EngineKind) -> RecoveryTraces:
    backups: dict[str, dict[str, float]] = {}
    for path, time_s in _parse_times(response, "backup").items():
        backup_suffix, _, name = path.partition("/")
        if _STAMP.fullmatch(backup_suffix):
            backups.setdefault(backup_suffix, {})[name] = time_s
    return RecoveryTraces(
        backups=backups,
        keystores=tuple(_parse_keystores(response, f"{engine}.keystore")),
        cached=_parse_times(response, "cached"),
        saved_data={decode_text(row[0]): decode_text(row[-1]).strip() for row in response.get_rows("saved_data")},
        edited_at_s=max((parse_decimal(time_s) or 0 for time_s in response.get_values("edited_at_s")), default=0),
    )


def find_reusable_backup(node: NodeEvidence) -> str | None:
    """Return the stamp of an earlier backup that has the current data, or else of one that can be continued."""
    backups = _select_current_backups(node)
    complete = [backup_suffix for backup_suffix in backups if has_data_backup(node, backup_suffix)]
    return max(
        complete or (backup_suffix for backup_suffix, files in backups.items() if DATA_MARKER not in files),
        default=None,
    )


def fingerprint_data(node: NodeEvidence) -> str:
    """Return a value that changes if the node gets different data, but not if a step moves its data."""
    return f"{zlib.crc32(repr([(path.path, path.written_at_s) for path in node.data_paths]).encode()):08x}"


def has_data_backup(node: NodeEvidence, backup_suffix: str) -> bool:
    if node.traces.saved_data.get(backup_suffix) not in {None, fingerprint_data(node)}:
        return False
    files = _select_current_backups(node).get(backup_suffix, {})
    prefixes = ((f"data-{number}.", f"data-{number}-") for number in range(1, len(node.data_paths) + 1))
    return DATA_MARKER in files and all(any(name.startswith(prefix) for name in files) for prefix in prefixes)


def has_untried_repair(node: NodeEvidence) -> bool:
    """Return whether the configuration or plugins have changed since both the backup and the last start."""
    times = (time_s for files in _select_current_backups(node).values() for time_s in files.values())
    started_before_s = (node.started_at_s or 0) + 1  # systemd reports whole seconds
    return node.traces.edited_at_s > max(min(times, default=math.inf), started_before_s)


def find_interrupted_installation(node: NodeEvidence) -> str:
    """Return the name of the directory that the printed installation has left in /var/cache, or an empty string."""
    current = (name for name, time_s in node.traces.cached.items() if time_s > get_written_at_s(node))
    return next(filter(_PROGRESS_DIR.fullmatch, current), "")


def has_unfinished_installation(node: NodeEvidence) -> bool:
    has_traces = node.traces.has_demo_guard or bool(find_interrupted_installation(node))
    return node.is_package_broken or bool(node.mixed_versions) or has_traces


def list_lost_plugins(node: NodeEvidence, target: EngineRelease) -> list[str]:
    """Return the plugins that a step has downloaded and removed, but not installed again."""
    has_saved_plugins = any("plugins.tar" in files for files in _select_current_backups(node).values())
    if not has_saved_plugins and not has_unfinished_installation(node):
        return []
    suffix = f"-{target.version}.zip"
    downloaded = {name.removesuffix(suffix) for name in node.traces.cached if name.endswith(suffix)}
    return sorted(name for name in downloaded - node.plugin_names if name.strip(".") not in {"", target.engine})


def list_unrestored_keystores(node: NodeEvidence, target: EngineRelease) -> list[SetAsideKeystore]:
    """Return the set-aside keystores whose secure settings the node may lack, newest first."""
    return [
        keystore
        for keystore in node.traces.keystores
        if keystore.is_larger or not can_read_keystore(target.engine, target.version, keystore.header.format)
    ]


def _select_current_backups(node: NodeEvidence) -> dict[str, Mapping[str, float]]:
    written_at_s = get_written_at_s(node)
    return {
        backup_suffix: files
        for backup_suffix, files in node.traces.backups.items()
        if min(files.values()) > written_at_s
    }


def get_written_at_s(node: NodeEvidence) -> float:
    return max((path.written_at_s or math.inf for path in node.data_paths), default=math.inf)


def _parse_times(response: AgentResponse, name: str) -> dict[str, float]:
    return {decode_text(row[0]): parse_decimal(row[-1]) or 0 for row in response.get_rows(name)}


def _parse_keystores(response: AgentResponse, name: str) -> Iterator[SetAsideKeystore]:
    rows = {decode_text(row[0]): row for row in response.get_rows("keystore_file")}
    sizes = {file: parse_decimal(row[1]) or 0 for file, row in rows.items()}
    for file in sorted(rows, reverse=True):
        if _STAMP.fullmatch(backup_suffix := file.removeprefix(f"{name}.")):
            with suppress(FormatError):
                header = parse_keystore_header(decode_content(rows[file][-1]), name)
                yield SetAsideKeystore(backup_suffix, header, is_larger=sizes[file] > sizes.get(name, 0))
