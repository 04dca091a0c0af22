"""Prediction of a node's configuration edits for releases whose default files are not on its host yet."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE, translate_jvm_options
from shardlift.hosts.configuration.log4j import LOG4J_FILE
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.model import HostReport, Image, Version
from shardlift.releases.engine_release import EngineRelease

MERGED_FILES = (JVM_OPTIONS_FILE, LOG4J_FILE)


def add_predicted_edits(report: HostReport, source: EngineRelease, images: Sequence[Image]) -> HostReport:
    """Return the report with the edits for each of these consecutive upgrades, unless it has them already."""
    files = dict(report.config_files)
    edits: dict[Version, tuple[str, ...]] = {}
    problems: dict[Version, tuple[str, str]] = {}
    for image in images:
        target = EngineRelease(image.engine, image.version, secured=False)  # `node_can_start` checks the security
        changes = {}
        for name, content in files.items():
            try:
                changes[name] = _predict_change(name, content, source, target, predict_java_version(report, image))
            except DriverError as error:  # the file needs the operator's decision
                problems[image.version] = error.cause, error.remedy or f"edit {name}"
        files |= {name: change.content for name, change in changes.items()}
        is_major = source.version.major != target.version.major  # other releases rarely change the defaults
        merged = [name for name in MERGED_FILES if is_major and f"{report.config}/{name}" in report.edited]
        edits[image.version] = list_edits(changes, merged, report.symlinked_files)
        source = target
    return replace(report, config_edits={**edits, **report.config_edits}, config_problems=problems)


def _predict_change(name: str, content: bytes, source: EngineRelease, target: EngineRelease, java: int) -> ConfigChange:
    if name == JVM_OPTIONS_FILE:
        return translate_jvm_options(content, b"", java, source)
    return translate_settings(content, source, target, name)


def list_edits(changes: Mapping[str, ConfigChange], merged: Collection[str], links: Collection[str]) -> tuple[str, ...]:
    """Return one line for each edit, ordered by file.

    `merged` names the files that get the new release's defaults, and `links` those that are symbolic links.
    """
    lines: list[str] = []
    for name in dict.fromkeys((*changes, *merged)):
        edits = [*changes[name].notes] if name in changes else []
        if name in merged:
            edits.append(describe_merge(name))
        if edits and name in links:
            edits.append(f"{name}: replace the symbolic link with an edited copy")
        lines += edits
    return tuple(lines)


def describe_merge(name: str) -> str:
    return f"{name}: merge in the new defaults (copy it from an upgraded node)"


def predict_java_version(report: HostReport, image: Image) -> int:
    """Predict the Java feature release, such as 17, that will run the node after the upgrade.

    A node that uses the host's JVM keeps that version, unless the image ignores it or needs a newer one. For a
    bundled JDK, the newest version that the image supports is assumed, so that the result is the same before and after
    the installation.
    """
    jvm = report.jvms.find_custom(image.engine, image.version)
    if jvm is None or jvm.path.startswith(f"{report.home}/jdk/"):
        return image.java_max
    release = jvm.version.removeprefix("1.").partition(".")[0]
    return int(release) if release.isdecimal() and int(release) >= image.java_min else image.java_max
