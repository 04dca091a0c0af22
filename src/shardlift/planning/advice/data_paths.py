"""Commands and instructions that move a node's data aside without touching anything else in its data paths."""

from __future__ import annotations

import re
from collections.abc import Sequence

from shardlift.releases.data_entries import DATA_ENTRIES

SET_ASIDE_PREFIX = ".rejected-"  # a data path is often a mount point, so the data stays inside it
BOOTSTRAP = "cluster.initial_master_nodes or cluster.initial_cluster_manager_nodes"
_PATH = re.compile(r"(?:/\w[\w.@ -]{0,200}){1,30}/?", re.ASCII)
_EACH_ENTRY = f"for name in {' '.join(DATA_ENTRIES)}; do"


def parse_safe_data_paths(reported: str) -> tuple[str, ...]:
    """Split the `path.data` value that a node reports. Return no paths unless all are safe inside double quotes.

    Consecutive spaces are unsafe too, because a terminal or browser may collapse them.
    """
    paths = tuple(reported.split(","))
    return paths if all(map(_PATH.fullmatch, paths)) and "  " not in reported else ()


def describe_data_move(reported: str) -> str:
    """Return the instructions for checking mounts and moving the node's data aside, as the rest of a sentence."""
    where = " and ".join(f'"{path}"' for path in parse_safe_data_paths(reported))
    where = where or "each data path of the node (GET _nodes/stats/fs lists them while it is running)"
    return (
        f"find these entries in {where}: {', '.join(DATA_ENTRIES)}. Check with findmnt that nothing is mounted on or "
        "inside them. Stop the node, and move only those entries into a new subdirectory; leave everything else, such "
        "as a snapshot repository"
    )


def build_mount_check(user: str, paths: Sequence[str]) -> str:
    """Build commands that exit if a data path is missing, or if anything is mounted on or inside the engine's files."""
    return (
        f"mounts=$(LC_ALL=C.UTF-8 findmnt -lno TARGET); {_format_path_loop(paths)} "
        f'real=$(runuser -u {user} -- realpath -e "$data"); {_EACH_ENTRY} '
        'if echo "$mounts" | sed "s|.*|mounted: &/|" | grep -F "mounted: $real/$name/"; '
        'then echo "unmount this first"; exit 1; fi; done; done'
    )


def build_data_move_commands(user: str, paths: Sequence[str]) -> str:
    """Build commands that move the engine's files into a subdirectory of each data path.

    They run as the engine's user, because that user could plant symlinks there.
    """
    as_user = f"runuser -u {user} --"
    return (
        f'{_format_path_loop(paths)} aside=$({as_user} mktemp -d -p "$data" {SET_ASIDE_PREFIX}XXXXXX); {_EACH_ENTRY} '
        f'{as_user} find "$data/" -mindepth 1 -maxdepth 1 -name $name -exec mv -t "$aside" {{}} +; done; done'
    )


def _format_path_loop(paths: Sequence[str]) -> str:
    quoted = " ".join(f'"{path}"' for path in paths)
    return f"for data in {quoted}; do"
