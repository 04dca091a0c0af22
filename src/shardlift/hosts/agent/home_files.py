"""Parsers for the responses of `shell/home_files.sh`, `shell/outside_files.sh` and `shell/trust_store.sh`."""

from base64 import b64decode
from collections.abc import Iterator
from dataclasses import replace

from shardlift.engine_logs.passwords import mask_passwords
from shardlift.hosts.agent.node import AgentResponse
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import to_printable
from shardlift.model.home_files import EditedUnit, HomeChanges, HomeFile, TrustStoreState
from shardlift.model.unit_edits import UnitSetting, find_unit_edits, is_in_drop_ins


def parse_home_changes(response: AgentResponse) -> HomeChanges:
    files = _parse_files(response, "file")
    return HomeChanges(
        files=files,
        omitted=int(response.get_value("total")) - len(files),
        trust_store=TrustStoreState(response.get_value("trust_store")),
        has_original={"yes": True, "no": False}.get(response.get_value("original")),
        outside_files=_parse_files(response, "outside_file"),
        edited_units=tuple(_parse_unit_texts(*row) for row in response.get_rows("unit_texts")),
    )


def _parse_files(response: AgentResponse, row_name: str) -> tuple[HomeFile, ...]:
    return tuple(
        HomeFile(name, change, copied=copy != "none", restorable=copy == "restorable")
        for name, change, copy in response.get_rows(row_name)
    )


def _parse_unit_texts(path: str, *encoded: str) -> EditedUnit:
    edited, original, drop_ins = (b64decode(text).decode(errors="surrogateescape") for text in encoded)
    if not original:
        return EditedUnit(path)
    settings = (setting for setting in find_unit_edits(original, edited) if not is_in_drop_ins(setting, drop_ins))
    return EditedUnit(path, tuple(map(_omit_unprintable_values, settings)))


def _omit_unprintable_values(setting: UnitSetting) -> UnitSetting:
    """Drop the values if one has a password, or a character that a terminal would show differently."""
    is_printable = all(to_printable(mask_passwords(line)) == line for line in setting.lines)
    return setting if is_printable else replace(setting, values=())


def describe_carried_files(response: AgentResponse) -> Iterator[str]:
    """Yield what an installation did with the operator's files."""
    if aliases := response.get_values("carried"):
        yield f"certificates carried over to the new JDK: {format_names(aliases)}"
    if response.get_value("uncarried"):
        yield "any certificates that you added to the old JDK were not carried over"
    if directory := response.get_value("copies"):
        yield f"copies of your files are in {to_printable(directory)}"
