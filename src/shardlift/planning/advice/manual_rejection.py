"""Shell commands and instructions for manually reverting a rejected canary to its old version."""

from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.messages.scripts import comment
from shardlift.model import Image, ObservedNode
from shardlift.planning.advice.data_paths import (
    SET_ASIDE_PREFIX,
    describe_data_move,
    iter_data_move_commands,
    iter_mount_check,
    parse_safe_data_paths,
)
from shardlift.planning.advice.discovery import BOOTSTRAP_REMOVAL
from shardlift.planning.advice.host_commands import EngineService
from shardlift.planning.advice.manual_upgrade import (
    can_upgrade_by_command,
    get_canary_backup_files,
    iter_install_commands,
)

_BOOTSTRAP_LINE = "^[^#]*initial_(master|cluster_manager)_nodes"


def describe_manual_rejection(node: ObservedNode | None, old: Image, data: str) -> str:
    """Return the instructions for reverting a canary manually. `data` is a comma-separated list of its data paths."""
    if node is not None and can_upgrade_by_command(node, old) and (paths := parse_safe_data_paths(data)):
        line = _build_revert_command(node, old, paths)
        return advise(
            "first {} from {}, if it is there; then run `{}`. Later you can delete the {}* directory in each data path",
            BOOTSTRAP_REMOVAL,
            f"{EngineService.from_node(node).config}/{old.engine}.yml",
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
    service = EngineService.from_node(node)
    settings, config = (command("{}", path) for path in (f"{service.config}/{engine}.yml", service.config))
    checks = (
        *service.iter_engine_check(is_assumed=node.service is None),
        "set -o pipefail",
        f"saved={saved}",
        f"ls $saved/{files[-1]}",
        comment("With this setting, an empty node could form a new cluster."),
        f'! as_editor grep -E "{_BOOTSTRAP_LINE}" {settings} || fail "remove this setting first"',
        *iter_mount_check(paths),
    )
    after_stop = (
        comment("Restore the files that the new version has changed."),
        f"tar -c -C $saved {' '.join(files)} | as_editor tar -xp --backup=numbered -C {config}",
        *iter_data_move_commands(paths),
    )
    cleanup = (f"rm $saved/{{{','.join(files)}}}", "rmdir --ignore-fail-on-non-empty $saved")
    return service.build_script((*checks, *iter_install_commands(node, old, after_stop), *cleanup))
