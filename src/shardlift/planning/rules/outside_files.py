"""The findings of `engine_files_unchanged` about a package's files outside the home directory, such as its unit."""

import re
from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import PurePosixPath

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import command, to_printable
from shardlift.messages.remedy import advise, join_remedies
from shardlift.messages.scripts import build_script
from shardlift.model import Finding, HostReport
from shardlift.model.finding import Timing
from shardlift.model.home_files import COPIES_DIR, EditedUnit, HomeChanges, HomeFile
from shardlift.model.unit_edits import UnitSetting
from shardlift.planning.rules.rule_input import warns

# It sorts first, so that the operator's other drop-ins still override it, as they override the unit.
_DROP_IN = "00-unit-edits.conf"
_SPECIAL_IN_QUOTES = re.compile(r'[\\"$`]')
_OUTCOMES = {"deleted": "returns if the new release has it"}


def check_outside_files(host: HostReport, changes: HomeChanges) -> Iterator[Finding]:
    if host.installed.kind == "archive":
        return
    for unit in changes.edited_units:
        yield _report_unit(host, unit)
    units = {unit.path for unit in changes.edited_units}
    if files := [file for file in changes.outside_files if file.name not in units]:
        yield _report_files(files)


def _report_files(files: Sequence[HomeFile]) -> Finding:
    advice = "repeat the changes that you still need"
    remedy = f"after the upgrade, {advice}"
    if uncopied := [file.name for file in files if not file.copied]:
        remedy = f"back up {format_names(uncopied)} yourself; {remedy}"
    return warns(
        reason="files outside the engine's home directory differ from the package",
        evidence=f"{pluralize(len(files), 'file')}; the upgrade keeps copies in {COPIES_DIR}",
        details=[f"{to_printable(file.name)}: {_describe_outcome(file)}" for file in files],
        remedy=remedy,
        timing=Timing.BEFORE if uncopied else Timing.AFTERWARD,
        afterward=f"{advice}; the old files are in {COPIES_DIR} on each host",
    )


def _describe_outcome(file: HomeFile) -> str:
    outcome = f"{file.change}, {_OUTCOMES.get(file.change, 'will be replaced')}"
    if not file.copied:
        return f"{outcome} (no copy)"
    return outcome if file.restorable else f"{outcome} (a rollback cannot restore it)"


def _report_unit(host: HostReport, unit: EditedUnit) -> Finding:
    name = to_printable(PurePosixPath(unit.path).name)
    reason = f"the upgrade replaces your edited {name}"
    evidence = f"{to_printable(unit.path)} differs from the package; the upgrade keeps a copy in {COPIES_DIR}"
    if unit.settings is None:
        return warns(reason=reason, evidence=evidence, remedy=_advise_without_original(host, unit))
    if not unit.settings:
        remedy = "no action is needed, because no setting depends on your edits of this file"
        return warns(reason=reason, evidence=evidence, remedy=remedy, timing=Timing.INFORMATION)
    remedies = []
    if printable := [setting for setting in unit.settings if setting.values]:
        script = _build_drop_in_script(unit, printable)
        remedies.append(advise("to keep your edits in a drop-in, run this once on each host: `{}`", script))
    if manual := [setting.name for setting in unit.settings if not setting.values]:
        remedies.append(
            advise(
                "repeat your edit of {} yourself, because it removes a value or has one that is unsafe to print: `{}`",
                format_names(manual),
                _build_edit_command(unit),
            )
        )
    return warns(reason=reason, evidence=evidence, remedy=join_remedies(". Also ", remedies))


def _advise_without_original(host: HostReport, unit: EditedUnit) -> str:
    installed = host.installed
    remedy = "repeat the check with --rehearse, which downloads the original unit and prints a drop-in with your edits"
    if installed.version not in host.offered and (installed.version, installed.kind) not in host.uploadable_files:
        remedy = advise(
            "add the package {} {} to Shardlift (`shardlift image add FILE`), and {}",
            installed.package,
            installed.version,
            remedy,
        )
    return advise("{}; or copy your edits into a drop-in yourself: `{}`", remedy, _build_edit_command(unit))


def _build_edit_command(unit: EditedUnit) -> str:
    return command("sudo systemctl edit {}", PurePosixPath(unit.path).name)


def _build_drop_in_script(unit: EditedUnit, settings: Sequence[UnitSetting]) -> str:
    """Build a script that appends to the drop-in, which can have the edits from before an earlier upgrade."""
    lines = []
    for section, group in groupby(settings, key=lambda setting: setting.section):
        lines += [f"[{section}]", *(line for setting in group for line in setting.lines)]
    commands = (
        "umask 022",
        command("dir={}", f"/etc/systemd/system/{PurePosixPath(unit.path).name}.d"),
        'mkdir -p "$dir"',
        f'add() {{ printf "%s\\n" "$1" >>"$dir/{_DROP_IN}"; }}',
        *(f'add "{_escape_for_double_quotes(line)}"' for line in lines),
        "systemctl daemon-reload",
    )
    return build_script(commands, sudo=True)


def _escape_for_double_quotes(text: str) -> str:
    return _SPECIAL_IN_QUOTES.sub(r"\\\g<0>", text)
