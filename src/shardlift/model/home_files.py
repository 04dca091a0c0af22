"""The files that the operator has changed, added or deleted in an engine's installation."""

from dataclasses import dataclass
from enum import StrEnum

from shardlift.model.unit_edits import UnitSetting

TRUST_STORE = "jdk/lib/security/cacerts"
# As in the host agent's home_files.sh and restore.sh.
COPY_MIB_MAX, COPY_FILES_MAX = 64, 200
COPIES_DIR = "/var/lib/shardlift-replaced"


class TrustStoreState(StrEnum):
    """How the bundled JDK's trust store differs from the release.

    `UNKNOWN`: it was not checked, or it has changed and keytool failed to run.
    `LINKED`: it is a link to a file outside the home directory.
    `OTHER_JDK`: the operator has replaced the JDK, or linked one of the directories that contain the store.
    `INACCESSIBLE`: it has changed, and the host agent cannot list or replace it.
    """

    UNKNOWN = "unknown"
    UNCHANGED = "unchanged"
    CHANGED = "changed"
    LINKED = "linked"
    OTHER_JDK = "other-jdk"
    INACCESSIBLE = "inaccessible"


@dataclass(frozen=True, slots=True)
class HomeFile:
    """A file that differs from the release.

    `name`: relative to the home directory, or absolute for a file outside it.
    `change`: changed, added, linked, deleted, or `plugin` for a file in an added plugin, which may be the operator's.
    `copied`: whether an upgrade keeps a copy.
    `restorable`: whether the host agent can also write that copy back.
    """

    name: str
    change: str
    copied: bool = True
    restorable: bool = True


@dataclass(frozen=True, slots=True)
class EditedUnit:
    """A packaged unit that the operator has edited.

    `settings`: the edits that no drop-in has yet. None if the original unit is unavailable.
    """

    path: str
    settings: tuple[UnitSetting, ...] | None = None


@dataclass(frozen=True, slots=True)
class HomeChanges:
    """The differences between an installation and its release, without configuration, data and logs.

    `files`, `outside_files`: those in the home directory, and those elsewhere that the next package replaces.
    `edited_units`: the units among the latter whose edits are in effect.
    `omitted`: the number of further files, which get no copy.
    `has_original`: whether the release's own trust store is available, which shows the added certificates.
    None if that depends on a download.
    `unchecked`, `remedy`: why the differences are unknown, and what to do about it. Both are empty if they are known.
    """

    files: tuple[HomeFile, ...] = ()
    omitted: int = 0
    trust_store: TrustStoreState = TrustStoreState.UNKNOWN
    has_original: bool | None = None
    unchecked: str = ""
    remedy: str = ""
    outside_files: tuple[HomeFile, ...] = ()
    edited_units: tuple[EditedUnit, ...] = ()
