"""Tests that `make test` catches each bug in `tests/data/weakened_guards.toml`.

Each bug is injected into a copy of the package, which a separate pytest process imports instead of the original.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.weakened_guards import PACKAGE, ROOT, WEAKENED_GUARDS, WeakenedGuard

TIMEOUT_S = 600
# A test that fails with one of these has found a mistake in the injected code, and not the weakened guard.
INVALID_CODE = re.compile(r"\b(Attribute|Import|Name|Syntax|Type|UnboundLocal)Error\b")


@pytest.fixture
def package(tmp_path: Path) -> Iterator[Path]:
    """A copy of the package, including its compiled modules."""
    copy = shutil.copytree(PACKAGE, tmp_path / PACKAGE.name)
    yield copy
    shutil.rmtree(copy)


def run_fast_tests(package: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-m", "not slow", "-p", "no:cacheprovider", "--tb=short", *arguments]
    environment = {**os.environ, "PYTHONPATH": str(package.parent)}
    return subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
    )


def test_all_listed_tests_pass_without_injected_bug(package: Path) -> None:
    result = run_fast_tests(package, *sorted({guard.test for guard in WEAKENED_GUARDS}))
    assert result.returncode == pytest.ExitCode.OK, result.stdout


@pytest.mark.parametrize("guard", WEAKENED_GUARDS, ids=lambda guard: guard.bug)
def test_fast_test_catches_weakened_guard(guard: WeakenedGuard, package: Path) -> None:
    (package / guard.file).write_text(guard.weaken_source(), "utf-8")
    result = run_fast_tests(package, "--exitfirst", guard.test)
    print(result.stdout, result.stderr)
    assert f"FAILED {guard.test}" in result.stdout
    assert not INVALID_CODE.search(result.stdout)
