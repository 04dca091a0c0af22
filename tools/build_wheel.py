"""Build hooks that add the version, the manual, the alert rules and the dashboard to the wheel.

This file is referenced by pyproject.toml. An editable installation gets none of them, because it uses the files in
the checkout.
"""

import atexit
import hashlib
import subprocess
import tempfile
from pathlib import Path
from runpy import run_path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parent.parent
_MONITORING_FILES = ("deploy/prometheus/alerts.yml", "deploy/grafana/shardlift.json")
_SOURCE_PATHS = ("src", "docs", "pyproject.toml", "README.md", "CHANGELOG.md", *_MONITORING_FILES)


def version_of_build(root: Path = ROOT) -> str:
    """Return the version for the wheel. If there are uncommitted changes, a digest of the sources is appended."""
    package = root / "src" / "shardlift"
    base = str(run_path(str(package / "version.py"))["detect_version"](package))  # the build cannot import the package
    if _is_work_tree_clean(root):
        return base
    return f"{base}{'.' if '+' in base else '+'}s{_hash_sources(root)}"


def _is_work_tree_clean(root: Path) -> bool:
    """Return whether all files that go into the wheel are committed and unmodified."""
    if not (root / ".git").exists():
        return False
    command = (
        "git",
        "--no-optional-locks",
        f"--git-dir={root / '.git'}",
        f"--work-tree={root}",
        "status",
        "--porcelain",
    )
    try:
        result = subprocess.run([*command, "--", *_SOURCE_PATHS], cwd=root, capture_output=True, check=False)
    except OSError:
        return False
    return result.returncode == 0 and not result.stdout


def _hash_sources(root: Path) -> str:
    digest = hashlib.sha256()
    for top in _SOURCE_PATHS:
        for path in sorted([root / top, *(root / top).rglob("*")]):
            if path.is_file() and "__pycache__" not in path.parts:
                digest.update(f"{path.relative_to(root)}\0{path.stat().st_size}\0".encode() + path.read_bytes())
    return digest.hexdigest()[:7]


class WheelHook(BuildHookInterface[Any]):
    """A build hook that adds files to the wheel without modifying the checkout."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            return
        scratch = tempfile.TemporaryDirectory()
        atexit.register(scratch.cleanup)
        version_file = Path(scratch.name) / "version.txt"
        version_file.write_text(f"{self.metadata.version}\n", "utf-8")
        added = {str(version_file): "shardlift/version.txt"}
        added[str(Path(self.root) / "CHANGELOG.md")] = "shardlift/docs/changelog.md"
        added |= {str(Path(self.root) / name): f"shardlift/{name}" for name in _MONITORING_FILES}
        docs = Path(self.root) / "docs"
        for path in docs.rglob("*"):
            if path.is_file() and path.parent != docs / "images":
                added[str(path)] = f"shardlift/docs/{path.relative_to(docs)}"
        build_data["force_include"] |= added
