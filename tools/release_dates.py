"""Add new engine releases to src/shardlift/releases/dates.toml: `release_dates.py CLONE`.

CLONE is a Git clone of https://github.com/endoflife-date/release-data, which has the publication dates. The build dates
come from small JAR files of the engine's build in the Maven repository: the low-level REST client, or the core library
if that is missing. The tool only adds dates, and never estimates one. It prints the releases that both sources seem to
lack.
"""

import argparse
import json
import subprocess
import tomllib
from collections.abc import Collection, Iterator, Mapping
from datetime import date
from pathlib import Path

from jgo.maven import MavenContext

from shardlift.model import EngineKind, Version
from shardlift.releases.build_dates import parse_jar_build_date

ROOT = Path(__file__).parents[1]
_CACHE = ROOT / ".cache" / "release-dates"
_RESULT = ROOT / "src" / "shardlift" / "releases" / "dates.toml"

Releases = dict[Version, dict[str, date]]


def read_publication_dates(clone: Path, engine: EngineKind) -> dict[Version, date]:
    argv = ["git", "-C", str(clone), "show", f"HEAD:releases/{engine}.json"]
    listed = json.loads(subprocess.check_output(argv, timeout=60))["versions"]
    return {Version.parse(name): date.fromisoformat(listed[name]["date"]) for name in listed if "-" not in name}


def fetch_build_dates(maven: MavenContext, group: str, artifact: str, known: Releases) -> dict[Version, date]:
    """Return the build dates that `known` lacks, for the final releases of the artifact that the repository lists."""
    project = maven.project(group, artifact)
    project.update()
    if not project.metadata.versions:
        raise SystemExit(f"the Maven repository lists no release of {project}")
    dates = {}
    for version in (Version.parse(name) for name in project.metadata.versions if "-" not in name):
        if version < min(known) or "built" in known.get(version, {}):
            continue
        try:
            built = parse_jar_build_date(project.at_version(str(version)).artifact().resolve().read_bytes())
        except RuntimeError, OSError:
            built = None
        if built is None:
            print(f"{artifact} {version}: its JAR file is unavailable, or has no build date")
        else:
            dates[version] = built
    return dates


def add_dates(known: Releases, **found: Mapping[Version, date]) -> Releases:
    """Return `known` with the dates that it lacks, by field name. Releases before its oldest one are unsupported."""
    releases = {version: dict(dates) for version, dates in known.items()}
    for field, dates in found.items():
        for version, day in dates.items():
            if version >= min(known):
                releases.setdefault(version, {}).setdefault(field, day)
    return releases


def list_gaps(versions: Collection[Version]) -> list[Version]:
    """Return the missing versions that have a later patch release."""
    earlier = {Version(version.major, version.minor, patch) for version in versions for patch in range(version.patch)}
    return sorted(earlier - set(versions))


def format_table(engine: EngineKind, releases: Releases) -> Iterator[str]:
    yield f"\n[{engine}]"
    for version, dates in sorted(releases.items()):
        fields = ", ".join(f"{field} = {day}" for field, day in sorted(dates.items()))
        yield f'"{version}" = {{ {fields} }}'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clone", type=Path)
    clone = parser.parse_args().clone
    text = _RESULT.read_text()
    lines = [text.partition("\n\n")[0]]  # the header
    for engine in EngineKind:
        known = {Version.parse(name): dates for name, dates in tomllib.loads(text)[engine].items()}
        published = read_publication_dates(clone, engine)
        releases = add_dates(known, published=published)
        for group, artifact in ((f"org.{engine}.client", f"{engine}-rest-client"), (f"org.{engine}", f"{engine}-core")):
            built = fetch_build_dates(MavenContext(repo_cache=_CACHE), group, artifact, releases)
            releases = add_dates(releases, built=built)
        lines += format_table(engine, releases)
        print(f"{engine}, added:", *sorted(releases.keys() - known.keys()))
        print(f"{engine}, still missing:", *list_gaps(releases))
    _RESULT.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
