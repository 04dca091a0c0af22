"""Each function that prints a request that changes a cluster, or a command of another program, and what tries it.

The number says how many it prints, so that whoever adds one comes here. `unit/test_remedy_ledger.py` compares this
list with the source.
"""

from __future__ import annotations

from dataclasses import dataclass

# What the engines' archives for tests have no module for.
NOT_IN_THE_ARCHIVES = ("/_ssl", "/_migration", "/_nodes/shutdown", "/_plugins")


@dataclass(frozen=True)
class Tried:
    """`test`: file and function; empty for the cases of `cases.py` that name the source. `but`: what it leaves out."""

    count: int
    test: str = ""
    but: str = ""


@dataclass(frozen=True)
class Untried:
    count: int
    why: str


_REAL, _CASES = "long/engines/test_remedies.py", "long/engines/test_remedy_cases.py"
_SHELL, _LINE = "unit/test_shell_remedies.py", "long/hosts/test_printed_line.py"
_RUNBOOK = f"{_REAL}::test_a_runbook_is_followed_and_an_old_index_becomes_read_only"
_UPGRADE_LINE = f"{_LINE}::test_the_printed_line_upgrades_a_host_and_starts_its_engine_once"

LEDGER: dict[str, Tried | Untried] = {}
