"""Tests that pin the field names of stored dataclasses, which docs/dev/naming.md lists.

If you add a field, update the snapshot. If you rename or remove one, the data of earlier releases must still load.
"""

import re
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import get_args, get_type_hints

from syrupy.assertion import SnapshotAssertion

from shardlift import model
from shardlift.access.audit import AuditEntry
from shardlift.hosts.compose.state import ProjectState
from shardlift.model.changes import ClusterChange
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.interruption import Interruption
from shardlift.model.job import Job
from shardlift.model.requests import Credentials
from shardlift.model.restore_record import RestoreRecord
from shardlift.model.system_indices import SavedIndex
from shardlift.model.time_series import TimeSeries
from shardlift.operations import Operation
from shardlift.simulator import entities
from shardlift.store.audit import AuditRow
from shardlift.store.journal import SettingChange
from shardlift.store.keys import Key, KeyRow
from shardlift.store.notices import NoticeRow
from shardlift.store.sessions import SessionRow
from shardlift.store.snapshot_requests import SnapshotRequest
from shardlift.store.snapshots import SnapshotNote

ROOT = Path(__file__).parents[3]
STORED = (
    # The database
    model.Access,
    AuditEntry,
    AuditRow,
    model.Cluster,
    ClusterChange,
    ClusterObjects,
    Interruption,
    Job,
    Key,
    KeyRow,
    NoticeRow,
    Operation,
    RestoreRecord,
    SavedIndex,
    SessionRow,
    SettingChange,
    SnapshotNote,
    SnapshotRequest,
    model.Task,
    TimeSeries,
    model.TrafficHook,
    # Files
    Credentials,
    model.Image,
    ProjectState,
    # Simulated clusters
    model.Fault,
    model.ObservedSnapshot,
    entities.GlobalState,
    entities.SimIndexRestore,
    entities.SimNode,
    entities.SimShardRecovery,
    entities.SimReindexTask,
    entities.SimRepository,
    entities.SimSnapshotIndex,
)


def collect_stored_fields() -> dict[str, str]:
    """Return the field names of the `STORED` dataclasses and of those that they contain, by class name."""
    names_by_class: dict[str, str] = {}
    pending: list[object] = [*STORED]
    while pending:
        annotation = pending.pop()
        pending += get_args(annotation)
        if isinstance(annotation, type) and is_dataclass(annotation) and annotation.__name__ not in names_by_class:
            names = sorted(field.name for field in fields(annotation) if field.init)
            names_by_class[annotation.__name__] = " ".join(names)
            hints = get_type_hints(annotation)
            pending += (hints[name] for name in names)
    return names_by_class


def test_stored_dataclasses_keep_their_field_names(snapshot: SnapshotAssertion) -> None:
    assert collect_stored_fields() == snapshot


def test_every_dataclass_that_the_store_decodes_is_pinned() -> None:
    source = "".join(file.read_text() for file in (ROOT / "src/shardlift/store").glob("*.py"))
    decoded = set(re.findall(r"(?:from_row|from_json|_get_adapter)\(\s*([A-Z]\w+)", source))
    assert "Plan" in decoded
    assert decoded <= collect_stored_fields().keys()


def test_the_naming_page_lists_the_stored_dataclasses() -> None:
    page = (ROOT / "docs/dev/naming.md").read_text()
    section = page.partition("### Stored dataclasses")[2].partition("\n#")[0]
    assert set(re.findall(r"`([A-Z]\w+)`", section)) == {dataclass.__name__ for dataclass in STORED}
