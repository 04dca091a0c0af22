"""Commands and instructions that set a node's data aside, and leave everything else in its data paths alone. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from shardlift.releases.data_entries import DATA_ENTRIES

ASIDE = ".rejected-"  # a data path is often a mount point, so the data stays inside it
BOOTSTRAP = "cluster.initial_master_nodes or cluster.initial_cluster_manager_nodes"
_PATH = re.compile(r"(?:/\w[\w.@ -]{0,200}){1,30}/?", re.ASCII)
_EACH_ENTRY = f"for name in {' '.join(DATA_ENTRIES)}; do"


def printable_paths(reported: str) -> tuple[str, ...]:
    """Split the `path.data` that a running node reports. Empty unless every path is safe inside double quotes.

    A terminal or browser may collapse consecutive spaces, which would produce a different path.
    """
    paths = tuple(reported.split(","))
    return paths if all(map(_PATH.fullmatch, paths)) and "  " not in reported else ()


def set_aside_instruction(reported: str) -> str:
    """Return the steps from the mount check to the emptied node, as the rest of a sentence."""
    where = " and ".join(f'"{path}"' for path in printable_paths(reported))
    where = where or "each data path of the node (GET _nodes/stats/fs lists them while it is running)"
    return (
        f"find these entries in {where}: {', '.join(DATA_ENTRIES)}. Check with findmnt that nothing is mounted on or "
        "inside them. Stop the node, and move only those entries into a new subdirectory; leave everything else, such "
        "as a snapshot repository"
    )


def mount_check(user: str, paths: Sequence[str]) -> str:
    """Return commands that exit if a path is missing, or if anything is mounted on or inside an engine entry."""
    return (
        f"mounts=$(LC_ALL=C.UTF-8 findmnt -lno TARGET); {_each_path(paths)} "
        f'real=$(runuser -u {user} -- realpath -e "$data"); {_EACH_ENTRY} '
        'if echo "$mounts" | sed "s|.*|mounted: &/|" | grep -F "mounted: $real/$name/"; '
        'then echo "unmount this first"; exit 1; fi; done; done'
    )


def set_aside_commands(user: str, paths: Sequence[str]) -> str:
    """Return commands that move the engine entries. They run as the engine's user, who could plant symlinks there."""
    as_user = f"runuser -u {user} --"
    return (
        f'{_each_path(paths)} aside=$({as_user} mktemp -d -p "$data" {ASIDE}XXXXXX); {_EACH_ENTRY} '
        f'{as_user} find "$data/" -mindepth 1 -maxdepth 1 -name $name -exec mv -t "$aside" {{}} +; done; done'
    )


def _each_path(paths: Sequence[str]) -> str:
    quoted = " ".join(f'"{path}"' for path in paths)
    return f"for data in {quoted}; do"
