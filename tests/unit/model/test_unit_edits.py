"""Tests for the drop-in that repeats the edits of a unit. `long/hosts/test_outside_files.py` runs it with systemd."""

import pytest

from shardlift.model.unit_edits import find_unit_edits, is_in_drop_ins

ORIGINAL = """\
[Unit]
After=network.target
[Service]
# A comment
Environment=A=1
Environment=B=2
ExecStartPre=/bin/true
ExecStart=/bin/engine --quiet
CapabilityBoundingSet=~CAP_LEASE CAP_SYS_ADMIN
PrivateTmp=true
TimeoutStartSec=75
[Install]
WantedBy=multi-user.target
"""
# The text to replace, its replacement, and the lines of the drop-in.
EDITS = {
    "added setting": ("[Install]", "LimitMEMLOCK = infinity\n[Install]", ["LimitMEMLOCK=infinity"]),
    "changed value": ("=75", "=300", ["TimeoutStartSec=300"]),
    "overridden value": ("# A comment", "TimeoutStartSec=1", ["TimeoutStartSec=1", "TimeoutStartSec=75"]),
    "changed command": (" --quiet", "", ["ExecStart=", "ExecStart=/bin/engine"]),
    "continued line": (" --quiet", "\\\n# note\n-v", ["ExecStart=", "ExecStart=/bin/engine -v"]),
    "added command": ("ExecStart=", "ExecStartPre=/bin/sync\nExecStart=", ["ExecStartPre=/bin/sync"]),
    "deleted command": ("ExecStartPre=/bin/true\n", "", ["ExecStartPre="]),
    "changed variable": ("B=2", "B=3", ["Environment=B=3"]),
    "added dependency": ("network.target", "network.target a.mount", ["After=network.target a.mount"]),
    "allowed capability": (" CAP_SYS_ADMIN", "", ["CapabilityBoundingSet=~", "CapabilityBoundingSet=~CAP_LEASE"]),
}


@pytest.mark.parametrize("case", EDITS)
def test_drop_in_has_only_the_edit(case: str) -> None:
    old, new, lines = EDITS[case]
    (setting,) = find_unit_edits(ORIGINAL, ORIGINAL.replace(old, new))
    assert setting.lines == lines


@pytest.mark.parametrize("case", EDITS)
def test_edit_is_preserved_only_once_its_drop_in_exists(case: str) -> None:
    old, new, lines = EDITS[case]
    (setting,) = find_unit_edits(ORIGINAL, ORIGINAL.replace(old, new))
    assert not is_in_drop_ins(setting, "[Service]\nLimitNOFILE=1\nEnvironment=C=1\nExecStartPre=/bin/false")
    assert is_in_drop_ins(setting, "\n".join((f"[{setting.section}]", *lines)))


@pytest.mark.parametrize("line", ["PrivateTmp=true", "Environment=A=1", "After=network.target"])
def test_removal_that_no_drop_in_repeats_has_no_values(line: str) -> None:
    (setting,) = find_unit_edits(ORIGINAL, ORIGINAL.replace(line, f"#{line}"))
    assert (setting.name, setting.values) == (line.partition("=")[0], ())


@pytest.mark.parametrize(("old", "new"), [("A comment", "Mine"), ("\n", "\r\n"), ("multi-user", "default")])
def test_edit_without_effect_on_the_service_needs_no_drop_in(old: str, new: str) -> None:
    assert not list(find_unit_edits(ORIGINAL, ORIGINAL.replace(old, new)))
