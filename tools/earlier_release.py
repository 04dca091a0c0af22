"""Install an earlier release with its pinned dependencies: `earlier_release.py COMMIT` prints its directory.

The directory contains a checkout of that commit and its own `.venv`, because the release may not run with the current
dependencies.
"""

import fcntl
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]


def install_release(commit: str) -> Path:
    """Install the release unless it is already cached, and return its directory."""
    tree = ROOT / ".cache" / "releases" / commit
    tree.parent.mkdir(parents=True, exist_ok=True)
    with tree.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several test workers can request the same release
        if (tree / ".venv" / "bin" / "shardlift").exists():
            return tree
        shutil.rmtree(tree, ignore_errors=True)
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, tree], check=True)
        subprocess.run(["git", "checkout", "--quiet", "--detach", commit], cwd=tree, check=True)
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", tree / ".venv"], check=True)
        install = (sys.executable, str(ROOT / "tools" / "uv.py"), "pip", "install", "--quiet", "--python", ".venv")
        subprocess.run([*install, "--require-hashes", "-r", "requirements/dev.txt"], cwd=tree, check=True)
        subprocess.run([*install, "--no-deps", "--no-build-isolation", "-e", "."], cwd=tree, check=True)
    return tree


def ensure_release_python(commit: str) -> str:
    """Return the path of a Python interpreter that has the given commit of Shardlift installed."""
    return str(install_release(commit) / ".venv" / "bin" / "python")


if __name__ == "__main__":
    print(install_release(sys.argv[1]))
