"""What an interrupted restore has left behind, once a later process has completed it."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import ObservedIndex
from shardlift.model.cluster_origin import SecurityKind
from shardlift.model.restore import DETACHED, RestoreReport
from shardlift.model.restore_record import RestoreRecord


def format_open_request(indices: Collection[str]) -> str:
    placeholders = ",".join(["{}"] * len(indices))
    return request("POST {}/_open".replace("{}", placeholders), *indices)


def describe_interruption(
    record: RestoreRecord, restored: Mapping[str, str], existing: Mapping[str, ObservedIndex]
) -> Iterator[str]:
    """Yield a warning for each way in which the indices differ from what the operator has requested."""
    if record.global_state and not (record.has_global_state or restored):
        yield "the interrupted restore may not have replaced the global state. Repeat it"
    others = {*record.indices.values()} - {*restored.values()}
    if skipped := others - record.accepted:
        reopened = " Shardlift has reopened what it had closed." if record.closed else ""
        yield f"the interrupted restore did not restore {_format_indices(skipped)}.{reopened} Repeat it if necessary"
    if gone := others & record.accepted:
        yield f"another client has deleted or recreated {_format_indices(gone)} since the restore"
    if closed := sorted(name for name in restored.values() if existing[name].closed):
        example = format_open_request(closed[:1])
        yield advise("Shardlift has left {} closed. To open such an index, send {}", _format_indices(closed), example)
    if SecurityKind.from_indices(restored.values()) is SecurityKind.PLUGIN:
        flush = request("DELETE _plugins/_security/api/cache")
        yield advise("if the restored users cannot log in, send {}", flush)
    if record.safety_snapshot and record.identities.keys() & {*restored.values()}:
        yield f"the replaced data was saved in the safety snapshot {record.safety_snapshot}"


def add_recovered_results(
    report: RestoreReport, recovered: RestoreReport, restored: Collection[str], *, is_current: bool
) -> RestoreReport:
    """Add the results of an interrupted restore to those of a later one, which has restored the indices `restored`.

    `is_current`: they are from this moment, so that nobody can have provided what they report as missing.
    """
    names = {*restored}
    earlier = replace(
        recovered,
        suspended=tuple(entry for entry in recovered.suspended if entry.index not in names),
        unmanaged=tuple(entry for entry in recovered.unmanaged if entry.index not in names),
    )
    report = report.add_earlier_changes(earlier)
    if names:
        return report
    missing = (entry for entry in recovered.missing if is_current or entry.kind == DETACHED)
    return replace(
        report,
        missing=tuple({(entry.kind, entry.name): entry for entry in (*missing, *report.missing)}.values()),
        differences=report.differences or (recovered.differences if is_current else ()),
        warnings=tuple(dict.fromkeys((*recovered.warnings, *report.warnings))),
        dropped_filters=(*recovered.dropped_filters, *report.dropped_filters),
    )


def _format_indices(indices: Collection[str]) -> str:
    return format_names([*map(quote_name, sorted(indices))])
