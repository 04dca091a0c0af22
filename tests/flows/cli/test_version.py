"""Tests that each build has a unique version, so that installers replace older builds."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

from shardlift.version import RELEASE, version
from tests.support import needs

ROOT = Path(__file__).parents[3]


class Checkout:
    """A minimal checkout with the files that determine the version."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.package = root / "src" / "shardlift"
        self.package.mkdir(parents=True)
        shutil.copy(ROOT / "src" / "shardlift" / "version.py", self.package)

    def git(self, *words: str) -> None:
        author = ("-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
        subprocess.run([needs.git(), *author, *words], cwd=self.root, check=True, capture_output=True)

    def commit(self, text: str) -> None:
        (self.package / "__init__.py").write_text(text)
        self.git("add", ".")
        self.git("commit", "--message", text)

    def of_build(self) -> Version:
        """Return the version that a wheel built from this checkout would have."""
        code = f"import sys; sys.path.insert(0, {str(ROOT / 'tools')!r}); from build_wheel import version_of_build as v"
        command = [sys.executable, "-c", f"{code}; from pathlib import Path; print(v(Path()))"]
        return Version(subprocess.run(command, cwd=self.root, check=True, capture_output=True, text=True).stdout)


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def test_each_commit_has_a_newer_version_until_the_release(checkout: Checkout) -> None:
    checkout.git("init", "--quiet")
    checkout.commit("first")
    first = Version(version(checkout.package))
    assert checkout.of_build() == first
    checkout.commit("second")
    second = Version(version(checkout.package))
    assert first < second < Version(RELEASE)
    assert (first.dev, second.dev) == (1, 2)
    checkout.git("tag", f"v{RELEASE}")
    assert version(checkout.package) == RELEASE == str(checkout.of_build())


def test_each_build_replaces_the_earlier_releases(checkout: Checkout) -> None:
    assert Version(version(checkout.package)) > Version("0.1.0"), "55dc6a5 and 5a164b9 have this version"


def test_builds_from_files_without_a_commit_differ(checkout: Checkout) -> None:
    archive = checkout.of_build()
    (checkout.package / "__init__.py").write_text("other")
    assert checkout.of_build() != archive
    assert version(checkout.package) == f"{RELEASE}.dev0"

    checkout.git("init", "--quiet")
    checkout.commit("first")
    committed = checkout.of_build()
    (checkout.package / "new.py").write_text("")
    assert checkout.of_build() > committed


def test_a_wheel_keeps_the_version_of_its_build(checkout: Checkout) -> None:
    (checkout.package / "version.txt").write_text("0.1.0.dev7+g1234567\n")
    assert version(checkout.package) == "0.1.0.dev7+g1234567"
