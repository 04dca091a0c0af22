"""The rule about the operator's files in the engine's home directory."""

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import command, to_printable
from shardlift.messages.remedy import advise
from shardlift.model import Finding, HostReport, Image
from shardlift.model.finding import Timing
from shardlift.model.home_files import (
    COPIES_DIR,
    COPY_FILES_MAX,
    COPY_MIB_MAX,
    TRUST_STORE,
    HomeChanges,
    HomeFile,
    TrustStoreState,
)
from shardlift.planning.rules.outside_files import check_outside_files
from shardlift.planning.rules.rule_input import RuleInput, predicts_harm, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule

_FILES_SHOWN = 10
_VERSIONED_JAR = re.compile(r"(.{1,300}?)-\d[^/]{0,100}\.jar")


def _has_home_changes(rule_input: RuleInput) -> bool:
    return any(report.home_changes is not None for report in rule_input.hosts.values())


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    kinds=UPGRADES,
    verified_if=_has_home_changes,
    ignorable="a file in a plugin, or a replaced JAR",
)
def engine_files_unchanged(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--ssh` or `--here`: no file of the engine's installation was changed, added or deleted.

    An upgrade replaces the engine's files, including the plugins, the bundled JDK, its trust store, and a package's
    systemd unit. Shardlift keeps a copy of yours, carries added certificates over, and prints a drop-in for an edited
    unit. The rule blocks for a file in an added plugin, such as a dictionary, because its loss changes search results.
    It also blocks for a JAR that you replaced with another version. Otherwise it warns, also if it cannot check the
    files. It ignores configuration, data and logs. See `shardlift docs hosts#changed-engine-files`.
    """
    nodes = defaultdict[Finding, list[str]](list)
    for node in rule_input.nodes_to_stop:
        host = rule_input.hosts.get(node.name)
        if host and host.home_changes:
            for finding in _check_home(host, host.home_changes, rule_input.image):
                nodes[finding].append(node.name)
    for finding, names in nodes.items():
        yield replace(finding, subject=format_names(names))


def _check_home(host: HostReport, changes: HomeChanges, image: Image) -> Iterator[Finding]:
    if host.installed.version == str(image.version):  # only the added plugins are left to replace
        files = tuple(file for file in changes.files if file.change == "plugin")
        if files and host.installed.kind != "archive":
            yield _report_files(host, replace(changes, files=files, omitted=0))
        return
    yield from _check_logging_file(host, image)
    if changes.unchecked:
        yield warns(
            reason="the engine's files are unchecked, so the upgrade may drop your changes, such as a private CA",
            evidence=changes.unchecked,
            remedy=advise("{}; or, if you have added certificates, {}", changes.remedy, _advise_manual_import(host)),
        )
        return
    if changes.files:
        yield _report_files(host, changes)
    yield from check_outside_files(host, changes)
    yield from _check_harmful_changes(host, changes)
    if obstacle := _find_certificate_obstacle(host, changes):
        remedy = _advise_manual_import(host)
        if changes.trust_store is TrustStoreState.CHANGED:
            remedy = advise("add that release to Shardlift (`shardlift image add FILE`); or {}", remedy)
        elif changes.trust_store is TrustStoreState.UNKNOWN:
            remedy = "check that it runs and that /tmp has free space, then check again"
        yield warns(
            reason="certificates that you added to the JDK cannot be carried over", evidence=obstacle, remedy=remedy
        )


def _check_harmful_changes(host: HostReport, changes: HomeChanges) -> Iterator[Finding]:
    if lost := [to_printable(file.name) for file in changes.files if file.change == "plugin"]:
        yield predicts_harm(
            reason="the new version of an added plugin would lack these files, which can change search results",
            evidence=format_names(lost),
            remedy="move them to the configuration directory and point the plugin there, or add them to the plugin's "
            "new package. Files that the new package already has need no action",
        )
    if remedy := advise_replaced_jars(host):
        yield predicts_harm(
            reason="a JAR that you replaced stays beside the new release's, so the node will probably not start",
            evidence=format_names([added for added, _ in _list_replaced_jars(host)]),
            remedy=remedy,
        )


def _check_logging_file(host: HostReport, image: Image) -> Iterator[Finding]:
    """Warn if the new major version's defaults cannot be merged into an edited log4j2.properties."""
    installed, file = host.installed, f"{host.config}/log4j2.properties"
    if file not in host.edited or installed.version.partition(".")[0] == str(image.version.major):
        return
    has_original = installed.version in host.offered or (installed.version, installed.kind) in host.uploadable_files
    if not has_original:
        yield warns(
            reason="your edited log4j2.properties will keep the old major version's content",
            evidence=f"merging it needs the package {installed.package} {installed.version}",
            remedy=advise(
                "add that package to Shardlift (`shardlift image add FILE`); or afterward, repeat your changes "
                "in the new package's file"
            ),
            afterward="repeat your changes to log4j2.properties in the new package's file",
        )


def _list_replaced_jars(host: HostReport) -> list[tuple[str, str]]:
    """Return each added JAR that stays, together with the deleted version of the same library."""
    files = host.home_changes.files if host.home_changes and host.installed.kind != "archive" else ()
    jars = [(match[1], file) for file in files if (match := _VERSIONED_JAR.fullmatch(file.name))]
    deleted = {library: file.name for library, file in jars if file.change == "deleted"}
    return [(file.name, deleted[library]) for library, file in jars if file.change == "added" and library in deleted]


def advise_replaced_jars(host: HostReport) -> str:
    """Return the remedy for JARs that the operator has replaced with other versions, or an empty string.

    Deleting them would break the current version, and therefore a rollback.
    """
    renames = [
        command("sudo mv {} {}", f"{host.home}/{added}", f"{host.home}/{deleted}")
        for added, deleted in _list_replaced_jars(host)
    ]
    if not renames:
        return ""
    return advise(
        "give your JAR the name of the one that it replaced, so that the upgrade replaces it and a rollback restores "
        "it: run `{}` on the host",
        " && ".join(renames),
    )


def _find_certificate_obstacle(host: HostReport, changes: HomeChanges) -> str:
    release = f"{host.installed.package} {host.installed.version}"
    match changes.trust_store:
        case TrustStoreState.CHANGED if not changes.has_original:
            return f"without the original {release}, Shardlift cannot tell your certificates from the JDK's"
        case TrustStoreState.OTHER_JDK:
            return f"{host.home}/jdk is linked or has been replaced, and the upgrade installs the bundled JDK there"
        case TrustStoreState.INACCESSIBLE:
            return f"the host agent cannot list or replace {host.home}/{TRUST_STORE}"
        case TrustStoreState.UNKNOWN if any(file.name == TRUST_STORE for file in changes.files):
            return f"{host.home}/jdk/bin/keytool failed to run; if it fails again, so does the upgrade"
        case _:
            return ""


def _report_files(host: HostReport, changes: HomeChanges) -> Finding:
    files = sorted(changes.files, key=lambda file: (file.name != TRUST_STORE, _stays_in_place(file, host), file.copied))
    details = [f"{to_printable(file.name)}: {_describe_outcome(file, host, changes)}" for file in files[:_FILES_SHOWN]]
    total = len(files) + changes.omitted
    if total > len(details):
        details.append(f"and {total - len(details)} more")
    report = partial(warns, reason="files in the engine's home directory differ from the release", details=details)
    evidence = f"{pluralize(total, 'file')} in {host.home}"
    affected = [file for file in files if not _stays_in_place(file, host)]
    if not affected and not changes.omitted:
        remedy = "no action is needed, because the upgrade keeps files that you have added"
        return report(evidence=evidence, remedy=remedy, timing=Timing.INFORMATION)
    advice = "repeat the changes that you still need"
    if [file.name for file in affected] == [TRUST_STORE] and not changes.omitted:
        advice = "test the connections that need your certificates"
    remedy = f"after the upgrade, {advice}"
    if uncopied := changes.omitted + sum(not _is_copied(file) for file in affected):
        remedy = (
            f"back up {pluralize(uncopied, 'file')} yourself, because Shardlift copies at most {COPY_FILES_MAX} "
            f"readable files and {COPY_MIB_MAX} MiB; {remedy}"
        )
    return report(
        evidence=f"{evidence}; the upgrade keeps copies in {COPIES_DIR}",
        remedy=remedy,
        timing=Timing.BEFORE if uncopied else Timing.AFTERWARD,
        afterward=f"{advice}; the old files are in {COPIES_DIR} on each host",
    )


def _stays_in_place(file: HomeFile, host: HostReport) -> bool:
    """Return whether the upgrade leaves the file alone. A package manager ignores files that it has not installed."""
    return file.change == "added" and host.installed.kind != "archive" and file.name != TRUST_STORE


def _is_copied(file: HomeFile) -> bool:
    return (
        file.copied or file.change == "plugin" or file.name.startswith("plugins/")
    )  # beyond the limits, these go into one archive


def _describe_outcome(file: HomeFile, host: HostReport, changes: HomeChanges) -> str:
    is_package = host.installed.kind != "archive"
    if file.change == "plugin":
        return "in an added plugin, will not be copied to its new version"
    if _stays_in_place(file, host):
        return "added, stays in place"
    if file.name == TRUST_STORE and not _find_certificate_obstacle(host, changes):
        is_link = changes.trust_store is TrustStoreState.LINKED
        outcome = "the new JDK gets the same link" if is_link else "added certificates will be carried over"
    elif file.change == "deleted":
        outcome = "returns if the new release has it"
    elif file.change == "added":
        outcome = "stays in place" if is_package else "will not be copied to the new release"
    else:
        outcome = "will be replaced"
    if not _is_copied(file):
        outcome += " (no copy)"
    elif is_package and file.change != "added" and not file.restorable:
        outcome += " (a rollback cannot restore it)"
    return f"{file.change}, {outcome}"


def _advise_manual_import(host: HostReport) -> str:
    keytool = f"{host.home}/jdk/bin/keytool"
    store = f"{host.home}/{TRUST_STORE}"
    return advise(
        "before the upgrade, list the aliases on the host with `{}` and export each of yours with `{}`; afterwards, "
        "import each with `{}` and restart the node",
        command("sudo {} -list -keystore {} -storepass changeit", keytool, store),
        command(
            "sudo {} -exportcert -alias ALIAS -file /root/ALIAS.crt -keystore {} -storepass changeit", keytool, store
        ),
        command(
            "sudo {} -importcert -noprompt -alias ALIAS -file /root/ALIAS.crt -keystore {} -storepass changeit",
            keytool,
            store,
        ),
    )
