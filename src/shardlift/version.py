"""The build version, such as `0.2.0.dev816+g2bb767a`: the next release, the commit count and the commit hash.

A wheel reads it from `version.txt`, which tools/build_wheel.py adds. A checkout queries git, so the version
stays current without reinstalling.
"""

from pathlib import Path
lazy import subprocess

RELEASE = "0.2.0"  # the next release; the commit with the tag `v0.2.0` has exactly this version
_PACKAGE = Path(__file__).parent
_TIMEOUT_S = 10


def detect_version(package: Path = _PACKAGE) -> str:
    """Return the version of the wheel or checkout that contains the package. Without git, it ends in `.dev0`."""
    built = package / "version.txt"
    if built.exists():
        return built.read_text("utf-8").strip()
    commits = _list_commits(package.parents[1] / ".git")
    if not commits:
        return f"{RELEASE}.dev0"
    newest, _, tag = commits[0].partition(" ")
    return RELEASE if tag else f"{RELEASE}.dev{len(commits)}+g{newest}"


def _list_commits(git_dir: Path) -> list[str]:
    """Return the short commit hashes, newest first, with the release tag if any. The list is empty without git."""
    if not git_dir.exists():
        return []
    args = ("log", "--no-show-signature", f"--decorate-refs=refs/tags/v{RELEASE}", "--format=%h %D")
    command = ("git", f"--git-dir={git_dir}", *args)
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_TIMEOUT_S)  # noqa: S603
    except OSError, subprocess.TimeoutExpired:
        return []
    return result.stdout.splitlines() if result.returncode == 0 else []
