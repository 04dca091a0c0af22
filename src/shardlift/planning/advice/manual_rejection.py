"""Shell commands and instructions for manually reverting a rejected canary to its old version."""

from __future__ import annotations

from shardlift.model import Image, ObservedNode
from shardlift.planning.advice.data_paths import (
    SET_ASIDE_PREFIX,
    build_data_move_commands,
    build_mount_check,
    describe_data_move,
    parse_safe_data_paths,
)
from shardlift.planning.advice.discovery import BOOTSTRAP_REMOVAL
from shardlift.planning.advice.manual_upgrade import (
    can_upgrade_by_command,
    get_canary_backup_files,
    iter_install_commands,
)
from shardlift.text.quoting import command
from shardlift.text.remedy import advise

_BOOTSTRAP_LINE = "^[^#]*initial_(master|cluster_manager)_nodes"


def describe_manual_rejection(node: ObservedNode | None, old: Image, data: str) -> str:
    """Return the instructions for reverting a canary manually. `data` is a comma-separated list of its data paths."""
    if node is not None and can_upgrade_by_command(node, old) and (paths := parse_safe_data_paths(data)):
        line = _build_revert_command(node, old, paths)
        return advise(
            "first {} from /etc/{}/{}.yml, if it is there; then run `{}`. Later you can delete the {}* "
            "directory in each data path",
            BOOTSTRAP_REMOVAL,
            old.engine,
            old.engine,
            line,
            SET_ASIDE_PREFIX,
        )
    return (
        f"download {old.reference} with its plugins, and copy the current configuration directory. Then "
        f"{describe_data_move(data)}. Install {old.reference} with the configuration and keystore from before the "
        f"upgrade, {BOOTSTRAP_REMOVAL} from its settings. Then start it"
    )


def _build_revert_command(node: ObservedNode, old: Image, paths: tuple[str, ...]) -> str:
    """Build the shell command that reverts the node to its old version.

    The command exits without stopping the node if the node could bootstrap a new cluster, or if anything is mounted on
    or inside the engine's data files.
    """
    engine, (saved, files) = old.engine, get_canary_backup_files(old.engine, node.version)
    checks = (
        "cd /",
        f"ls {saved}/{files[-1]}",
        f'if grep -E "{_BOOTSTRAP_LINE}" /etc/{engine}/{engine}.yml; then echo "remove this setting first"; exit 1; fi',
        build_mount_check(engine, paths),
    )
    copies = f"{saved}/{{{','.join(files)}}}"
    stopped = (f"cp -a --backup=numbered {copies} /etc/{engine}", build_data_move_commands(engine, paths))
    cleanup = (f"rm {copies}", f"rmdir --ignore-fail-on-non-empty {saved}")
    return command("sudo bash -ec {}", "; ".join((*checks, *iter_install_commands(node, old, stopped), *cleanup)))
