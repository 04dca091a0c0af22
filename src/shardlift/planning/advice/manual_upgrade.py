"""Shell commands and instructions for upgrading a node manually on its host."""

import re
from collections.abc import Iterable, Iterator, Sequence

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise, join_remedies
from shardlift.messages.scripts import build_script, comment
from shardlift.model import EngineKind, Image, NodePlan, ObservedNode, Policy, Version
from shardlift.planning.advice.data_paths import describe_data_move
from shardlift.planning.advice.discovery import BOOTSTRAP_REMOVAL, describe_start_order
from shardlift.planning.advice.host_commands import EngineService, PackageInstallation, is_official_plugin
from shardlift.releases.packages import detect_product, find_systemd_unit, get_vendor_package_name, is_vendor_packaged

_ZYPPER = ". On a host with zypper, use it for the same steps: download, stop, install, start"
_STOP_ALL_FIRST = "Stop all nodes before you start any, and stop the master-eligible nodes last"
_IN_TURN = "When it is this node's turn,"
_BUNDLED = re.compile(r"opensearch-.*|query-insights")  # the package replaces these itself


def build_upgrade_command(node: ObservedNode | None, image: Image, *, canary: bool = False) -> str | None:
    """Build a shell command that upgrades the node, or return None if its installation is not supported.

    Steps that can fail run before the node stops. The command exits at the first failure, after which systemd can start
    the engine again. If `canary` is true, the command first backs up the files that are needed to reject the canary.
    """
    if node is None or not can_upgrade_by_command(node, image):
        return None
    service = EngineService.from_node(node)
    check = service.iter_engine_check(is_assumed=node.service is None)
    backup = _iter_canary_backup_commands(service, image) if canary else ()
    return service.build_script((*check, *backup, *iter_install_commands(node, image)))


def build_download_and_stop_commands(node: ObservedNode, image: Image) -> tuple[str, str]:
    """Build one command that downloads all packages and one that stops the node.

    Only valid for a node that `build_upgrade_command` supports.
    """
    service = EngineService.from_node(node)
    check = service.iter_engine_check(is_assumed=node.service is None)
    download = build_script((*check, *_iter_download_commands(node, image)), sudo=True)
    return download, command("sudo systemctl stop {}", service.unit.removesuffix(".service"))


def describe_full_restart_upgrade(node: ObservedNode | None, image: Image, starts_first: Sequence[str] = ()) -> str:
    """Return the instructions for upgrading a node manually during a full-cluster restart.

    As with `describe_manual_upgrade`, the text continues a sentence that the caller begins.
    """
    order = _STOP_ALL_FIRST
    if starts_first:
        order += f". Upgrade and {describe_start_order(starts_first)}"
    if node is None or (commands := build_upgrade_command(node, image)) is None:
        return advise("{}. {}", describe_manual_upgrade(node, image), order)
    download, stop = build_download_and_stop_commands(node, image)
    source = (
        f"first add {needed} if the host does not have it; then "
        if (needed := describe_required_repository(node, image))
        else ""
    )
    return advise(
        "{}run `{}`, and repeat the download on all other hosts. Then run `{}`. {}. {} run `{}`{}",
        source,
        download,
        stop,
        order,
        _IN_TURN if starts_first else "Then",
        commands,
        _ZYPPER if node.installed_as == "rpm" else "",
    )


def can_upgrade_by_command(node: ObservedNode, image: Image) -> bool:
    """Return whether the node can be upgraded using only the vendor's package and official plugins."""
    if not is_vendor_packaged(node) or node.engine is not image.engine or _has_third_party_plugins(node):
        return False
    if node.neighbors:  # the commands stop and start a single unit
        return False
    return get_vendor_package_name(node, node.version) == get_vendor_package_name(
        node, image.version
    )  # dnf cannot swap packages


def get_canary_backup_files(engine: EngineKind, new: Version) -> tuple[str, tuple[str, ...]]:
    """Return the backup directory on a canary's host, and the names of the files to back up.

    These are the configuration files that the new version changes.
    """
    return f"/var/cache/{engine}-before-{new}", ("jvm.options", "log4j2.properties", f"{engine}.keystore")


def describe_manual_upgrade(
    node: ObservedNode | None, image: Image, *, canary: bool = False, stopped: bool = False
) -> str:
    """Return the instructions for upgrading a node manually.

    The text continues a sentence that the caller begins, such as `on data-3, ...`. Set `stopped` if the node is already
    stopped.
    """
    if canary and (node is None or not can_upgrade_by_command(node, image)):
        return advise(
            "first back up the configuration directory, which is needed to reject the canary; then {}",
            _describe_upgrade_steps(node, image),
        )
    return _describe_upgrade_steps(node, image, canary=canary, stopped=stopped)


def _describe_upgrade_steps(
    node: ObservedNode | None, image: Image, *, canary: bool = False, stopped: bool = False
) -> str:
    if node is None:  # the installation method is no longer known
        return (
            f"upgrade the node's package, archive or container to {image.reference}, keep its configuration and data "
            "directory, and start it"
        )
    if (commands := build_upgrade_command(node, image, canary=canary)) is not None:
        source = (
            f"first add {needed} if the host does not have it; then "
            if (needed := describe_required_repository(node, image))
            else ""
        )
        return advise("{}run `{}`{}", source, commands, _ZYPPER if node.installed_as == "rpm" else "")
    if other := _describe_nonstandard_upgrade(node, image):
        return other
    if node.engine is not image.engine:
        return (
            f"install {image.reference} alongside {node.engine} without starting it, and copy the node's settings, "
            f"certificates and plugins. Then stop and disable {node.engine}, assign its data directory to "
            f"{image.engine}, and start {image.engine}"
        )
    if node.installed_as == "docker":
        return f"replace the container with one that runs {image.reference}, using the same settings and volumes"
    plugins = " and its matching plugins," if _has_third_party_plugins(node) else ""
    before = "" if stopped else f"download {image.reference}{plugins} and only then stop {image.engine}; "
    packages = image.reference if stopped else "all"
    return f"{before}install {packages} with the same configuration and data directory, and start it"


def _describe_nonstandard_upgrade(node: ObservedNode, image: Image) -> str:
    """Return instructions for a node that cannot use the vendor's standard package, or an empty string."""
    if product := detect_product(node.home):
        return (
            f"stop {product.package}, upgrade its package or container to the {product.vendor} release that contains "
            f"{image.reference}, and start it. Do not install the engine's own package"
        )
    if node.installed_as not in {"deb", "rpm"} or node.engine is not image.engine:
        return ""
    if node.neighbors:
        return (
            f"stop this node and {format_names([*map(quote_name, node.neighbors)])}, which all run from "
            f"{quote_name(node.home)}. Only then install {image.reference} and its plugins, once for this host. Start "
            "each node with its own unit"
        )
    if not is_vendor_packaged(node):
        return (
            f"upgrade the package that owns {quote_name(node.home)} to a release that contains {image.reference}, and "
            "restart the node. That directory does not belong to the engine vendor's package"
        )
    old = get_vendor_package_name(node, node.version)
    new = get_vendor_package_name(node, image.version)
    if old == new:
        return ""
    return (
        f"download {image.reference} as the package {new}, along with your plugins, and only then stop "
        f"{image.engine}; replace the package {old} with it, keep the configuration and data directory, and start it"
    )


def describe_manual_restart(node: ObservedNode | None, policy: Policy, starts_first: Sequence[str] = ()) -> str:
    """Return the instructions for restarting a node manually.

    As with `describe_manual_upgrade`, the text continues a sentence that the caller begins.
    """
    unit = None if node is None else find_systemd_unit(node)

    def describe_service_action(verb: str) -> str:
        if node is None or unit is None:
            return f"{verb} the node"
        run = advise("run `{}`", command("sudo systemctl {} {}", verb, unit))
        return (
            run if is_vendor_packaged(node) else advise("{} (or {} its container)", run, verb)
        )  # a product's package and container are indistinguishable

    if not (policy.script or policy.reboot or policy.downtime):
        return describe_service_action("restart")
    parts = [describe_service_action("stop")]
    if policy.downtime:
        parts.append("stop all other nodes (stop all before you start any, and the master-eligible nodes last)")
    if policy.script:
        parts.append(f"run {quote_name(policy.script)}")
    start = (
        "reboot the host, and start the node if it does not start automatically"
        if policy.reboot
        else describe_service_action("start")
    )
    if not starts_first:
        return join_remedies(", then ", [*parts, start])
    order = describe_start_order(starts_first)
    return advise("{}. Then {}. {} {}", join_remedies(", then ", parts), order, _IN_TURN, start)


def describe_manual_replacement(node: ObservedNode | None, image: Image, plan: NodePlan, data: str) -> str:
    """Return the instructions for replacing a node manually.

    As with `describe_manual_upgrade`, the text continues a sentence that the caller begins. `data` contains the data
    paths that the node reported.
    """
    if plan.host is None:
        return f"{describe_data_move(data)}. In its settings, {BOOTSTRAP_REMOVAL}. Then start it"
    zone = f", in zone {plan.to_zone}" if plan.to_zone else ""
    product = None if node is None else detect_product(node.home)
    package = f"the same {product.package} release" if product else f"the {image.reference} package or archive"
    return (
        f"install {package} on {plan.host.name}{zone}, with the node's name, settings, certificates, keystore and "
        "plugins, and an empty data directory. Then stop and disable the engine on the old host, and start it on the "
        "new one"
    )


def describe_required_repository(node: ObservedNode, image: Image) -> str:
    """Describe the package repository that the host needs, or return an empty string if the current one suffices."""
    if not is_vendor_packaged(node) or (node.engine, node.version.major) == (image.engine, image.version.major):
        return ""
    package = get_vendor_package_name(node, image.version) if node.engine is image.engine else image.engine
    return f"the vendor's package repository for {package} {image.version.major}.x"


def _has_third_party_plugins(node: ObservedNode) -> bool:
    """Return whether the node has plugins that the operator must obtain manually."""
    return any(not is_official_plugin(plugin.name) and not _is_bundled(node, plugin.name) for plugin in node.plugins)


def _is_bundled(node: ObservedNode, plugin: str) -> bool:
    return node.engine is EngineKind.OPENSEARCH and _BUNDLED.fullmatch(plugin) is not None


def _list_added_plugins(node: ObservedNode) -> list[str]:
    return [plugin.name for plugin in node.plugins if not _is_bundled(node, plugin.name)]


def _plan_installation(node: ObservedNode, image: Image) -> PackageInstallation:
    service = EngineService.from_node(node)
    package = get_vendor_package_name(node, image.version)
    return PackageInstallation(service, node.installed_as, package, image, is_downgrade=image.version < node.version)


def _iter_canary_backup_commands(service: EngineService, image: Image) -> Iterator[str]:
    saved, files = get_canary_backup_files(image.engine, image.version)
    yield comment("Save the files that a rejection of the canary needs.")
    yield "set -o pipefail"
    yield f"saved={saved}"
    yield f'files="{" ".join(files)}"'
    yield f"if test ! -e $saved/{files[-1]} -a ! -L $saved/{files[-1]}; then"
    yield "mkdir -p -m 700 $saved"
    yield command("as_editor tar -c -C {} $files | tar -x -C $saved $files", service.config)
    yield "fi"


def _iter_download_commands(node: ObservedNode, image: Image) -> Iterator[str]:
    installation = _plan_installation(node, image)
    yield from installation.iter_jdk_link_check()
    yield from installation.iter_download()
    yield from map(installation.build_plugin_download, installation.list_downloaded_plugins(_list_added_plugins(node)))


def iter_install_commands(node: ObservedNode, image: Image, after_stop: Iterable[str] = ()) -> Iterator[str]:
    """Yield the shell commands that upgrade or downgrade the node to the given image, and start it."""
    installation = _plan_installation(node, image)
    yield from _iter_download_commands(node, image)
    yield from installation.iter_install(_list_added_plugins(node), after_stop)
    if image.engine is EngineKind.OPENSEARCH and image.version.major > node.version.major:
        yield from installation.iter_jvm_options_edit()
    yield from installation.service.iter_start()
