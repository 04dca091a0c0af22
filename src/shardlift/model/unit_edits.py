"""The operator's edits of a packaged systemd unit, and the drop-in that has the same effect. Performs no I/O."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

_Key = tuple[str, str]  # the section, and the name of a setting

# See systemd.service(5), systemd.exec(5) and systemd.unit(5). Each assignment adds to these, and an empty one resets.
_LISTS = re.compile(
    r"Exec(?:Condition|Start|StartPre|StartPost|Reload|Stop|StopPost)|EnvironmentFile|(?:Pass|Unset)Environment"
    r"|\w{1,20}Paths|(?:Read(?:Write|Only)|Inaccessible)Directories|(?:Runtime|State|Cache|Logs|Configuration)Directory"
    r"|SystemCall(?:Filter|Architectures)|Restrict(?:AddressFamilies|Namespaces)|AmbientCapabilities|SupplementaryGroups"
    r"|DeviceAllow|IPAddress(?:Allow|Deny)|\w{1,20}ExitStatus|Documentation"
)
# A drop-in can add to these, but it cannot remove an item, or not without those of other settings or a later release.
_GROWING_LISTS = re.compile(
    r"Environment|After|Before|Wants|Requires|Requisite|BindsTo|PartOf|Conflicts|OnFailure|RequiresMountsFor"
    r"|(?:Condition|Assert)\w{1,40}"
)
_CAPABILITIES = "CapabilityBoundingSet"  # an empty assignment drops all capabilities, and `~` restores them
_NAME = re.compile(r"[A-Za-z][\w-]{0,63}", re.ASCII)


@dataclass(frozen=True, slots=True)
class UnitSetting:
    """The assignments of a drop-in for one setting. `values` is empty if a drop-in cannot repeat the edit."""

    section: str
    name: str
    values: tuple[str, ...]

    @property
    def lines(self) -> list[str]:
        return [f"{self.name}={value}" for value in self.values]


def find_unit_edits(original: str, edited: str) -> Iterator[UnitSetting]:
    """Yield the settings that a drop-in needs to turn the original unit into the edited one."""
    before, after = _parse_unit(original), _parse_unit(edited)
    for key in after | before:
        old, new = before.get(key, []), after.get(key, [])
        if old != new and key[0] != "Install":  # only `systemctl enable` reads that section, and its links stay
            yield UnitSetting(*key, tuple(_list_assignments(key[1], old, new)))


def is_in_drop_ins(setting: UnitSetting, drop_ins: str) -> bool:
    """Return whether the drop-ins already repeat the edit, or override it."""
    values = _parse_unit(drop_ins).get((setting.section, setting.name), [])
    is_list = _LISTS.fullmatch(setting.name) or _GROWING_LISTS.fullmatch(setting.name) or setting.name == _CAPABILITIES
    if is_list and "" not in values:
        return bool(setting.values) and set(setting.values) <= set(values)
    return bool(values)


def _list_assignments(name: str, old: Sequence[str], new: Sequence[str]) -> Sequence[str]:
    """Return the values that turn `old` into `new`. Unchanged values are omitted, so that a new release sets them."""
    common = 0
    while common < min(len(old), len(new)) and old[common] == new[common]:
        common += 1
    if common == len(old):
        return new[common:]
    if _LISTS.fullmatch(name):
        return ["", *new]
    if name == _CAPABILITIES:
        return ["~", *new]
    if _GROWING_LISTS.fullmatch(name) and not _list_items(name, old) <= _list_items(name, new):
        return []
    return new[common:]  # empty for a deleted line, because many settings have no assignment that restores the default


def _list_items(name: str, values: Sequence[str]) -> set[str]:
    words = (word for value in values for word in value.split())
    return {word.strip("\"'").partition("=")[0] if name == "Environment" else word for word in words}


def _parse_unit(text: str) -> dict[_Key, list[str]]:
    settings = defaultdict[_Key, list[str]](list)
    section = ""
    for line in _join_continued_lines(text):
        name, separator, value = (part.strip() for part in line.partition("="))
        if line.startswith("[") and line.endswith("]"):
            section = line[1:-1]
        elif separator and _NAME.fullmatch(section) and _NAME.fullmatch(name):
            settings[section, name].append(value)
    return dict(settings)


def _join_continued_lines(text: str) -> Iterator[str]:
    """Yield the lines without comments. Like systemd, replace a final backslash with a space."""
    parts: list[str] = []
    for line in (*text.replace("\r\n", "\n").split("\n"), ""):
        if line.lstrip().startswith(("#", ";")):
            continue
        is_continued = (len(line) - len(line.rstrip("\\"))) % 2
        parts.append(line[:-1] if is_continued else line)
        if not is_continued:
            yield " ".join(parts).strip()
            parts = []
