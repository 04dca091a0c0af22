"""Report tracked files that contain the host name of a package registry or are larger than 1 MiB.

Such a host name ties the project to one network. The package managers already know where to fetch packages.
"""

import shutil
import subprocess
import sys
from pathlib import Path

SIZE_MAX_BYTES = 1024 * 1024

# Each name is split in two, so that this file passes its own check.
REGISTRY_HOSTS = tuple(
    (left + right).encode()
    for left, right in (
        ("pypi", ".org"),
        ("pythonhosted", ".org"),
        ("repo1.", "maven"),
        ("repo.", "maven"),
        ("maven", ".org"),
        ("registry.", "npmjs"),
        ("npmjs", ".org"),
        ("crates", ".io"),
        ("golang", ".org"),
        ("gopkg", ".in"),
        ("deb.", "debian"),
    )
)


def list_tracked_files(root: Path) -> list[Path]:
    """Return the tracked files. Outside a git checkout, return the files of a source archive."""
    git = shutil.which("git")
    listing = subprocess.run([git, "ls-files", "-z"], cwd=root, capture_output=True, check=False) if git else None
    if listing and listing.returncode == 0:
        return [root / name for name in listing.stdout.decode().split("\0") if name]
    print("not a usable git checkout: checking all files except hidden ones")
    return [p for p in root.rglob("*") if not any(part.startswith(".") for part in p.relative_to(root).parts)]


def find_problems(root: Path, files: list[Path]) -> list[str]:
    """Return one message for each oversized file and each registry host name found."""
    messages: list[str] = []
    for file in files:
        if not file.is_file():
            continue
        name = file.relative_to(root)
        content = file.read_bytes()
        if len(content) > SIZE_MAX_BYTES:
            messages.append(f"{name}: {len(content)} bytes, above the limit of {SIZE_MAX_BYTES}")
        messages += [f"{name}: names the package registry host {h.decode()}" for h in REGISTRY_HOSTS if h in content]
    return messages


def main() -> int:
    root = Path(__file__).resolve().parent.parent
    files = list_tracked_files(root)
    messages = find_problems(root, files)
    for line in messages:
        print(line)
    print(f"{len(files)} files checked, {len(messages)} problems found")
    return 1 if messages else 0


if __name__ == "__main__":
    sys.exit(main())
