"""Shell commands and instructions for upgrading a node manually on its host."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from shardlift.model import EngineKind, Image, NodePlan, ObservedNode, Policy, Version
from shardlift.planning.advice.data_paths import describe_data_move
from shardlift.planning.advice.discovery import BOOTSTRAP_REMOVAL
from shardlift.releases.built_in_plugins import is_built_in_plugin
from shardlift.releases.packages import detect_product, find_systemd_unit, get_vendor_package_name, is_vendor_packaged
from shardlift.text.quoting import command, quote_name
from shardlift.text.remedy import advise, join_remedies

# The vendors' official plugins, which have one file per release.
_PLUGIN = re.compile(r"(analysis|discovery|ingest|mapper|repository|store)-[a-z0-9-]+")
_PLUGIN_URLS = {
    EngineKind.ELASTICSEARCH: "https://artifacts.elastic.co/downloads/elasticsearch-plugins/{0}/{0}-{1}.zip",
    EngineKind.OPENSEARCH: "https://artifacts.opensearch.org/releases/plugins/{0}/{1}/{0}-{1}.zip",
}
REMEMBER_HOLD = "held=$(apt-mark showhold {})"
RESTORE_HOLD = 'test -z "$held" || apt-mark hold {}'
_ZYPPER = ". On a host with zypper, use it for the same steps: download, stop, install, start"
_STOP_ALL_FIRST = "Stop all nodes before you start any, and stop the master-eligible nodes last"
_BUNDLED = re.compile(r"opensearch-.*|query-insights")  # the package replaces these itself
# A grep and sed pattern for the jvm.options lines that differ between major versions of OpenSearch.
_VERSIONED_JVM_OPTIONS = (
    r"opensearch-agent\|arrow.memory\|java.security.manager\|SecuredForkJoin\|-XX:.*CMS\|-XX:.*ConcMark"
)


def build_upgrade_command(node: ObservedNode | None, image: Image, *, canary: bool = False) -> str | None:
    """Build a shell command that upgrades the node, or return None if its installation is not supported.

    Steps that can fail run before the node stops. The command exits at the first failure and leaves the unit unmasked,
    so that systemd can start the engine again. If `canary` is true, the command first backs up the files that are
    needed to reject the canary.
    """
    if node is None or not can_upgrade_by_command(node, image):
        return None
    saved, files = get_canary_backup_files(image.engine, image.version)
    copy = f"mkdir -p -m 700 {saved}; cd /etc/{image.engine}; cp -a {' '.join(files)} {saved}"
    save = f"test -e {saved}/{files[-1]} || test -L {saved}/{files[-1]} || ({copy})"
    return command("sudo bash -ec {}", "; ".join((*([save] if canary else []), *iter_install_commands(node, image))))


def build_download_and_stop_commands(node: ObservedNode, image: Image) -> tuple[str, str]:
    """Build one command that downloads all packages and one that stops the node.

    Only valid for a node that `build_upgrade_command` supports.
    """
    download = command("sudo bash -ec {}", "; ".join(_iter_download_commands(node, image)))
    return download, command("sudo systemctl stop {}", str(image.engine))


def describe_full_restart_upgrade(node: ObservedNode | None, image: Image) -> str:
    """Return the instructions for upgrading a node manually during a full-cluster restart.

    As with `describe_manual_upgrade`, the text continues a sentence that the caller begins.
    """
    if node is None or (commands := build_upgrade_command(node, image)) is None:
        return advise("{}. {}", describe_manual_upgrade(node, image), _STOP_ALL_FIRST)
    download, stop = build_download_and_stop_commands(node, image)
    source = (
        f"first add {needed} if the host does not have it; then "
        if (needed := describe_required_repository(node, image))
        else ""
    )
    return advise(
        "{}run `{}`, and repeat the download on all other hosts. Then run `{}`. {}. Then run `{}`{}",
        source,
        download,
        stop,
        _STOP_ALL_FIRST,
        commands,
        _ZYPPER if node.installed_as == "rpm" else "",
    )


def can_upgrade_by_command(node: ObservedNode, image: Image) -> bool:
    """Return whether the node can be upgraded using only the vendor's package and official plugins."""
    if not is_vendor_packaged(node) or node.engine is not image.engine or _has_third_party_plugins(node):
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


def describe_manual_restart(node: ObservedNode | None, policy: Policy) -> str:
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
    parts.append(
        "reboot the host, and start the node if it does not start automatically"
        if policy.reboot
        else describe_service_action("start")
    )
    return join_remedies(", then ", parts)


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


def _get_plugin_paths(node: ObservedNode, image: Image) -> dict[str, str]:
    """Return the download path on the host for each plugin that the package does not include."""
    names = (plugin.name for plugin in node.plugins if not _is_bundled(node, plugin.name))
    return {name: get_plugin_download_path(name, image) for name in names if not is_built_in_plugin(name, image)}


def _iter_download_commands(node: ObservedNode, image: Image) -> Iterator[str]:
    version = str(image.version)
    is_downgrade = image.version < node.version
    package = get_vendor_package_name(node, image.version)
    download, _ = build_package_commands(node.installed_as, package, version, back=is_downgrade)
    if node.installed_as == "deb":
        yield command(REMEMBER_HOLD, package)
    yield from download
    for name in _get_plugin_paths(node, image):
        yield build_plugin_download(name, image)


def is_official_plugin(name: str) -> bool:
    return _PLUGIN.fullmatch(name) is not None


def get_plugin_download_path(name: str, image: Image) -> str:
    return f"/var/cache/{name}-{image.version}.zip"


def build_plugin_download(name: str, image: Image) -> str:
    """Build the command that downloads one of the vendor's official plugins."""
    url = _PLUGIN_URLS[image.engine].format(name, image.version)
    return command("curl --fail --location --output {} {}", get_plugin_download_path(name, image), url)


def iter_install_commands(node: ObservedNode, image: Image, stopped: Iterable[str] = ()) -> Iterator[str]:
    """Yield the shell commands that upgrade or downgrade the node to the given image.

    The caller joins the commands and quotes them as a single shell argument, so any name in them must have a known,
    safe format. `stopped` contains extra commands to run after the node stops, right before the installation.
    """
    is_downgrade = image.version < node.version
    engine = str(image.engine)
    version = str(image.version)
    old = [plugin.name for plugin in node.plugins if not _is_bundled(node, plugin.name)]
    tool = f"/usr/share/{engine}/bin/{engine}-plugin"
    package = get_vendor_package_name(node, image.version)
    _, install = build_package_commands(node.installed_as, package, version, back=is_downgrade)
    yield from _iter_download_commands(node, image)
    yield command("systemctl stop {}", engine)
    # Packages start the engine automatically, but it must not start before its plugins are installed.
    unmask = command("systemctl unmask --runtime {}", engine)
    yield f'trap "{unmask}" EXIT'
    yield command("systemctl mask --runtime {}", engine)
    for name in old:
        yield command("{} remove {} || true", tool, name)
    yield from stopped
    # Without the variable, OpenSearch's package may write its demo certificates into the configuration.
    yield f"DISABLE_INSTALL_DEMO_CONFIG=true {install}"
    if image.engine is EngineKind.OPENSEARCH and describe_required_repository(node, image) and not is_downgrade:
        yield from _iter_jvm_options_commands(node.installed_as, version)
    for file in _get_plugin_paths(node, image).values():
        yield command("{} install --batch {}", tool, f"file://{file}")
    yield unmask
    if node.installed_as == "deb":  # dpkg has removed the hold
        yield command(RESTORE_HOLD, package)
    yield command("systemctl restart {}", engine)


def build_package_commands(kind: str, name: str, version: str, *, back: bool) -> tuple[tuple[str, ...], str]:
    """Return the download commands and the install command for a deb or rpm package.

    If `back` is true, the commands downgrade the package.
    """
    return (_build_apt_commands if kind == "deb" else _build_dnf_commands)(name, version, back=back)


def _build_apt_commands(name: str, version: str, *, back: bool) -> tuple[tuple[str, ...], str]:
    """Return the apt commands that download and install the package, preserving edited configuration files."""
    package = f"{name}={version}"
    older = " --allow-downgrades" if back else ""
    download = (
        "apt-get update || true",  # an unrelated repository may be broken
        command("apt-get install --yes --allow-change-held-packages --download-only {}", package) + older,
    )
    install = (
        "DEBIAN_FRONTEND=noninteractive apt-get install --yes --allow-change-held-packages "
        "--option Dpkg::Options::=--force-confold {}"
    )
    return download, command(install, package) + older


def _build_dnf_commands(name: str, version: str, *, back: bool) -> tuple[tuple[str, ...], str]:
    """Return the dnf commands that download and install the package.

    During the download, dnf prompts the operator before it trusts a new signing key.
    """
    # Elastic's installation guide leaves the repository disabled.
    source = '--setopt="*elastic*.enabled=1" ' if name.startswith(EngineKind.ELASTICSEARCH) else ""
    package = f"{name}-{version}"
    dnf = "dnf downgrade" if back else "dnf install"
    download = command(dnf + " --refresh --downloadonly " + source + "{}", package)
    return (download,), command(dnf + " --assumeyes " + source + "{}", package)


def _iter_jvm_options_commands(kind: str, version: str) -> Iterator[str]:
    """Yield commands that adapt a jvm.options file left over from an older major version of OpenSearch.

    Lines that match `_VERSIONED_JVM_OPTIONS` are replaced with those from the new package's file. All others are
    preserved. The package manager writes that file only if jvm.options was edited, so an existing one can be from an
    earlier upgrade. It is used only if the installed package lists its checksum.
    """
    now = "/etc/opensearch/jvm.options"
    old = f"{now}.before-{version}"
    md5 = '-e "$(md5sum <$new | cut -c-32)"'
    sha256 = '-e "$(sha256sum <$new | cut -c-64)"'
    if kind == "deb":
        yield f"new={now}.dpkg-dist"
        is_current = f"dpkg-query --status opensearch | grep -q {md5}"
    else:
        yield f"new={now}.rpmnew"
        is_current = f"rpm -q --dump opensearch | grep -q {sha256} {md5}"  # the package chooses the algorithm
    yield command("test -e {} || cp -p {} {}", old, now, old)
    fit = f'grep "$lines" $new | sed -i -e "\\$r /dev/stdin" -e "/$lines/d" {now}'
    yield f'lines="{_VERSIONED_JVM_OPTIONS}"'
    yield f"if test -e $new && {is_current}; then {fit}; fi"
