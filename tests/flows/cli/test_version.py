"""Tests that each build has a unique version, so that installers replace older builds."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

from shardlift.version import RELEASE, detect_version
from tests.support import needs

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


class Checkout:
    """A minimal checkout with the files that determine the version."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.package = root / "src" / "shardlift"
        self.package.mkdir(parents=True)
        shutil.copy(ROOT / "src" / "shardlift" / "version.py", self.package)

    def run_git(self, *args: str) -> None:
        author = ("-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
        subprocess.run([needs.git(), *author, *args], cwd=self.root, check=True, capture_output=True)

    def commit(self, text: str) -> None:
        (self.package / "__init__.py").write_text(text)
        self.run_git("add", ".")
        self.run_git("commit", "--message", text)

    def compute_build_version(self) -> Version:
        """Return the version that a wheel built from this checkout would have."""
        code = f"import sys; sys.path.insert(0, {str(ROOT / 'tools')!r}); from build_wheel import version_of_build as v"
        command = [sys.executable, "-c", f"{code}; from pathlib import Path; print(v(Path()))"]
        return Version(subprocess.run(command, cwd=self.root, check=True, capture_output=True, text=True).stdout)


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def test_version_increases_with_each_commit_until_release(checkout: Checkout) -> None:
    checkout.run_git("init", "--quiet")
    checkout.commit("first")
    first = Version(detect_version(checkout.package))
    assert checkout.compute_build_version() == first
    checkout.commit("second")
    second = Version(detect_version(checkout.package))
    assert first < second < Version(RELEASE)
    assert (first.dev, second.dev) == (1, 2)
    checkout.run_git("tag", f"v{RELEASE}")
    assert detect_version(checkout.package) == RELEASE == str(checkout.compute_build_version())


def test_build_version_is_newer_than_earlier_releases(checkout: Checkout) -> None:
    assert Version(detect_version(checkout.package)) > Version("0.1.0"), "55dc6a5 and 5a164b9 have this version"


def test_uncommitted_changes_affect_build_version(checkout: Checkout) -> None:
    archive = checkout.compute_build_version()
    (checkout.package / "__init__.py").write_text("other")
    assert checkout.compute_build_version() != archive
    assert detect_version(checkout.package) == f"{RELEASE}.dev0"

    checkout.run_git("init", "--quiet")
    checkout.commit("first")
    committed = checkout.compute_build_version()
    (checkout.package / "new.py").write_text("")
    assert checkout.compute_build_version() > committed


def test_wheel_reports_version_recorded_at_build_time(checkout: Checkout) -> None:
    (checkout.package / "version.txt").write_text("0.1.0.dev7+g1234567\n")
    assert detect_version(checkout.package) == "0.1.0.dev7+g1234567"
