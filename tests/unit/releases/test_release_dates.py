"""The release list, the order of releases, and the tool that updates the list."""

import io
import zipfile
from dataclasses import replace
from datetime import date, timedelta
from itertools import combinations

import pytest

from shardlift.model import EngineKind, Readiness, Version
from shardlift.planning.paths.upgrade_path import find_reachable_releases, find_upgrade_path
from shardlift.planning.paths.versions import is_out_of_order
from shardlift.planning.rules.registry import check_hosts
from shardlift.releases.build_dates import JAR_HEAD_BYTES, parse_jar_build_date
from shardlift.releases.dates import PUBLICATION_DELAY_MAX, SAME_DAY_TOLERANCE, get_release_dates, list_known_releases
from shardlift.releases.references import add_known_releases, parse_release_reference, resolve_release_reference
from tests.support.clusters.observations import HOST, NAMES, make_observed_node, make_rule_input
from tools.release_dates import add_dates, list_gaps

ES = EngineKind.ELASTICSEARCH
DAY = date(2040, 3, 10)


def make_image(version):
    return parse_release_reference(f"elasticsearch:{version}")


def check_order(source, target, node_built=None, package_built=None, *, started=False):
    """Return the findings of the check that follows the download."""
    versions = [target if started and name == NAMES[0] else source for name in NAMES]
    nodes = tuple(replace(make_observed_node(*node), engine=ES) for node in zip(NAMES, versions, strict=True))
    host = replace(HOST, offered=(target,), build_dates={Version.parse(target): package_built} if package_built else {})
    readiness = Readiness(build_dates={Version.parse(source): node_built} if node_built else {})
    rule_input = make_rule_input(nodes=nodes, image=make_image(target), readiness=readiness, hosts={NAMES[1]: host})
    return [finding for finding in check_hosts(rule_input) if finding.rule == "version_hop_allowed"]


@pytest.mark.parametrize(
    ("source", "target", "expected"),
    [
        ("8.19.21", "9.4.2", ["block"]),
        ("8.19.17", "9.4.1", ["block"]),  # only their publication dates are known
        ("8.19.99", "9.5.3", ["block"]),
        ("8.19.16", "9.4.2", []),
        ("7.17.6", "8.4.0", []),  # published on the same day, but the target was built four days earlier
        ("8.16.2", "8.17.0", ["warn"]),  # built one day apart, and published five days apart
        ("8.19.0", "9.99.0", []),  # later than 9.5.0, which is later than the source
        ("9.99.0", "9.99.1", []),
        ("8.19.99", "9.99.0", ["warn"]),
    ],
)
def test_order_follows_from_release_list(source, target, expected):
    assert [finding.severity for finding in check_order(source, target)] == expected


@pytest.mark.parametrize(("days", "expected"), [(30, []), (0, []), (-1, ["warn"]), (-5, ["warn"]), (-6, ["block"])])
def test_build_dates_decide_order_of_unknown_releases(days, expected):
    findings = check_order("8.19.99", "9.99.0", DAY, DAY + timedelta(days))
    assert [finding.severity for finding in findings] == expected


def test_one_missing_build_date_leaves_order_unchecked():
    for dates in ((DAY, None), (None, DAY)):
        assert [finding.severity for finding in check_order("8.19.99", "9.99.0", *dates)] == ["warn"]


def test_build_dates_do_not_strand_upgrade_that_has_started():
    (finding,) = check_order("8.19.99", "9.99.0", DAY, DAY - timedelta(30), started=True)
    assert finding.severity == "warn"


def test_tolerances_cover_all_real_releases():
    versions = sorted(version for version in list_known_releases(ES) if version >= Version(7, 17, 0))
    dated = [dates for version in versions if (dates := get_release_dates(ES, version)).built and dates.published]
    assert len(dated) > 170
    assert all(timedelta() <= dates.published - dates.built <= PUBLICATION_DELAY_MAX for dates in dated)
    for source, target in combinations(dated, 2):
        assert source.published > target.published or source.built - target.built <= SAME_DAY_TOLERANCE


@pytest.mark.slow
def test_no_path_adds_up_tolerances_to_reach_older_release():
    releases = [image for image in add_known_releases(()) if image.engine is ES and image.version >= Version(7, 17, 0)]
    for source in releases:
        reached = find_reachable_releases((ES, source.version), releases)
        assert not [target for target in reached if is_out_of_order(ES, source.version, *target)], source.id


def test_path_uses_latest_patch_that_reaches_target():
    path = find_upgrade_path((ES, Version(7, 17, 29)), make_image("9.4.2"), add_known_releases(()))
    assert [str(image.version) for image in path] == ["8.19.16", "9.4.2"]


def test_partial_version_selects_from_list_added_images_and_running_releases():
    assert resolve_release_reference("elasticsearch:9.4", ()).version >= Version(9, 4, 9)
    added = replace(make_image("9.99.0"), id="added")
    assert resolve_release_reference("elasticsearch:9", [added], [added.reference]) == added
    assert resolve_release_reference("elasticsearch:latest", (), ["", added.reference]).id == added.reference


@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_STORED])
@pytest.mark.parametrize(("stamp", "day"), [("2026-01-08T22:07:25.170027027Z", date(2026, 1, 8)), ("unknown", None)])
def test_build_date_is_read_from_start_of_jar(method, stamp, day):
    with zipfile.ZipFile(content := io.BytesIO(), "w", method) as jar:
        jar.writestr("META-INF/", "")
        jar.writestr("META-INF/MANIFEST.MF", f"Build-Date-UTC: 2026-01-09T00:00:00Z\r\nBuild-Date: {stamp}\r\n")
    head = content.getvalue()[:JAR_HEAD_BYTES]
    assert parse_jar_build_date(head) == day
    for at in range(len(head)):
        assert {parse_jar_build_date(head[:at]), parse_jar_build_date(head[at:])} <= {day, None}


def test_tool_adds_dates_but_changes_and_invents_none():
    unsupported, first, missing, last = map(Version.parse, ("6.7.2", "6.8.0", "6.8.1", "6.8.2"))
    later = DAY + timedelta(3)
    releases = add_dates({first: {"built": DAY}}, built={first: later}, published={unsupported: DAY, last: later})
    assert releases == {first: {"built": DAY}, last: {"published": later}}
    assert list_gaps(releases) == [missing]
