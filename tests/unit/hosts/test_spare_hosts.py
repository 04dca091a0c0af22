"""Tests for the checks on spare hosts, both during planning and in the task before any node stops."""

import hashlib
import io
import ssl
import tarfile
from base64 import b64encode
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.moves import (
    ARCHIVE_PART_BYTES,
    Footprint,
    NodeArchive,
    NodeDirectory,
    PathStatus,
    SpareHostReport,
)
from shardlift.hosts.ssh.driver import SystemdMachineDriver
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import Access, ForcedZones, InstalledPackage, NewHost, Rehearsal
from tests.support.clusters.observations import CLUSTER
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority
from tests.support.fake_hosts.fake_agent import FakeAgent

NODES = tuple(
    replace(node, name=f"n{at}", address=f"10.0.0.{at}", zone="aab"[at - 1], image_id="opensearch:2.19.4")
    for at, node in enumerate(CLUSTER.nodes[:3], 1)
)
HOSTS = {
    f"n{at}": NewHost(f"h{at + 3}", f"10.0.0.{at}", f"10.0.0.{at + 3}", 1, "", "rack", ((f"h{at}", f"h{at + 3}"),))
    for at in (1, 2)
}
FORCED = ForcedZones(("a",), ("c",), attribute="rack")
PLAIN = f"node.attr.rack: a\ndiscovery.seed_hosts: [h1, h2, h3]\n{FORCED.setting}: a,b\n"
OPENSEARCH = f"""{PLAIN}plugins.security:
  nodes_dn: ["CN=h*"]
  ssl.transport.pemcert_filepath: node.pem
"""
ELASTIC = f"""{PLAIN}xpack.security.http.ssl: {{enabled: true, keystore.path: http.p12}}
xpack.security.transport.ssl: {{enabled: true, keystore.path: http.p12, verification_mode: certificate}}
"""
OLD = Footprint(("search", "421", "search", "421"), "/etc/opensearch")
BY_ADDRESS = Access(("https://10.0.0.1:9200",))
INSTALLED = InstalledPackage("deb", "opensearch", "2.19.4", "installed")


def make_remote_hosts(
    directory: Path, settings: str, access: Access = BY_ADDRESS, **responses
) -> tuple[FakeAgent, SystemdMachineDriver]:
    def read_config_file(_unit: str, name: str) -> bytes | None:
        return settings.encode() if name == "opensearch.yml" else None

    defaults = {
        "read_config_file": read_config_file,
        "fetch_footprint": OLD,
        "inspect_spare_host": SpareHostReport(""),
        "fetch_installed_package": INSTALLED,
        "list_staged_files": frozenset(),
    }
    agent = FakeAgent(**{verb: [response] for verb, response in (defaults | responses).items()})
    units = dict.fromkeys((node.name for node in NODES), "opensearch.service")
    return agent, SystemdMachineDriver(
        NODES, units, lambda _: agent, ImageCatalog(directory), ImageStore(directory), access=access
    )


async def list_move_findings(hosts: SystemdMachineDriver) -> list[tuple[str, str]]:
    findings = (await hosts.preview_moves({"n1": HOSTS["n1"]}, {}, None)).findings
    assert {finding.subject for finding in findings} <= {"h4"}
    return [(finding.severity, finding.reason) for finding in findings]


def issue_certificate(
    ca: CertificateAuthority, subject: str, address: str | None, name: str = "*.example.org", **more
) -> str:
    files = ca.issue_certificate(subject, address=address, name=name, **more)
    return b64encode(ssl.PEM_cert_to_DER_cert(files.cert.read_text())).decode()


async def test_config_changes_are_previewed_per_host(tmp_path: Path) -> None:
    _, hosts = make_remote_hosts(tmp_path, PLAIN)
    preview = await hosts.preview_moves(HOSTS, {"n1": "c", "n2": "c"}, FORCED)

    def extract_added_lines(diffs: dict[str, tuple[str, ...]]) -> dict[str, list[str]]:
        return {
            name: [line[1:] for line in "".join(of).split("\n")[2:] if line[0] == "+"] for name, of in diffs.items()
        }

    final = ["discovery.seed_hosts: [h4, h5, h3]", f"{FORCED.setting}: b,c"]
    assert extract_added_lines(preview.new_host_diffs) == {
        name: ["node.attr.rack: c", *final, f"node.name: {name}"] for name in HOSTS
    }
    assert extract_added_lines(preview.old_host_diffs) == {
        "n1": [],
        "n2": ["discovery.seed_hosts: [h4, h2, h3]"],
        "n3": final,
    }


DATA, REPO = (
    NodeDirectory("data", "/data/search", "/data", "xfs", True),
    NodeDirectory("repo", "/mnt/b", "/mnt/b", "nfs4", True),
)


@pytest.mark.parametrize(
    ("place", "seen", "severity"),
    [
        pytest.param(replace(DATA, mount="/"), PathStatus("missing", "/"), None, id="data-stays-on-system-disk"),
        pytest.param(DATA, PathStatus("adoptable", "/data/search", "/data/search"), None, id="data-adoptable"),
        pytest.param(DATA, PathStatus("missing", "/"), "warn", id="data-not-mounted"),
        pytest.param(DATA, PathStatus("closed", "/data"), "block", id="data-closed"),
        pytest.param(DATA, PathStatus("locked", "/data"), "block", id="data-locked"),
        pytest.param(DATA, PathStatus("writable", "/data/search", has_entries=True), "block", id="data-filled"),
        pytest.param(REPO, PathStatus("writable", "/mnt/b", "/mnt/b", has_entries=True), None, id="repo-filled"),
        pytest.param(REPO, PathStatus("missing", "/mnt"), "block", id="repo-missing"),
        pytest.param(REPO, PathStatus("adoptable", "/mnt/b"), "block", id="repo-not-mounted"),
        pytest.param(REPO, PathStatus("adoptable", "/mnt/b", "/mnt/b"), "block", id="repo-not-writable"),
        pytest.param(
            replace(REPO, writable=False), PathStatus("readonly", "/mnt/b", "/mnt/b"), None, id="repo-readonly"
        ),
    ],
)
async def test_directories_and_mounts_are_checked_on_spare_host(
    tmp_path: Path, place: NodeDirectory, seen: PathStatus, severity: str | None, wording
) -> None:
    old, new = replace(OLD, directories=(place,)), SpareHostReport("", paths={place.path: seen})
    _, hosts = make_remote_hosts(tmp_path, PLAIN, fetch_footprint=old, inspect_spare_host=new)
    assert await list_move_findings(hosts) == ([(severity, wording)] if severity else [])


async def test_warns_about_resources_that_are_not_moved(tmp_path: Path, wording) -> None:
    old = replace(
        OLD,
        requirements=("/opt/java",),
        unreadable_files=("/a.key",),
        map_count=10**6,
        files_with_address=("/etc/default/opensearch",),
    )
    new = SpareHostReport(
        "", paths={"/opt/java": PathStatus("missing", "/opt")}, missing_accounts=(("user", "search"), ("group", "ops"))
    )
    _, hosts = make_remote_hosts(tmp_path, PLAIN, fetch_footprint=old, inspect_spare_host=new)
    findings = await list_move_findings(hosts)
    assert [severity for severity, _ in findings] == ["warn"] * 5
    assert [reason for _, reason in findings] == wording


async def test_zone_change_is_blocked_if_attribute_is_not_in_config(tmp_path: Path, wording) -> None:
    _, hosts = make_remote_hosts(tmp_path, "cluster.name: books\n")
    (finding,) = (await hosts.preview_moves({"n1": HOSTS["n1"]}, {"n1": "c"}, None)).findings
    assert (finding.severity, finding.evidence) == ("block", wording)
    assert "node.attr.rack" in finding.evidence


@pytest.mark.parametrize(
    ("old", "new", "severity"),
    [
        pytest.param(("h1", "10.0.0.1"), ("h4", "10.0.0.4"), None, id="right-address"),
        pytest.param(("h1", None, "h1"), ("h4", None, "h4"), None, id="right-name"),
        pytest.param(("h1", None, "other"), None, None, id="host-names-not-verified"),
        pytest.param(("h1", "10.0.0.1"), None, "block", id="wrong-address"),
        pytest.param(("h1", None, "h1"), None, "block", id="wrong-name"),
        pytest.param(("h1", "10.0.0.1", "h1"), ("h4", None, "h4"), "warn", id="name-only"),
        pytest.param(("h1", "10.0.0.1"), ("new", "10.0.0.4"), "block", id="unknown-subject"),
        pytest.param(("own", "10.0.0.1"), ("new", "10.0.0.4"), None, id="nodes-recognized-by-other-means"),
    ],
)
async def test_spare_host_certificate_must_be_valid_for_other_nodes(
    tmp_path: Path, old, new, severity: str | None, wording
) -> None:
    ca = CertificateAuthority(tmp_path)
    footprint = replace(OLD, certificates={"node.pem": ("/node.pem", issue_certificate(ca, *old))})
    spare = SpareHostReport("", certificates={"/node.pem": issue_certificate(ca, *new)} if new else {})
    _, hosts = make_remote_hosts(tmp_path, OPENSEARCH, fetch_footprint=footprint, inspect_spare_host=spare)
    assert await list_move_findings(hosts) == ([(severity, wording)] if severity else [])


async def test_expired_certificate_blocks_move(tmp_path: Path, wording) -> None:
    spare = SpareHostReport(
        "",
        certificates={
            "node.pem": issue_certificate(CertificateAuthority(tmp_path), "h4", "10.0.0.4", until=NOW - timedelta(1))
        },
    )
    _, hosts = make_remote_hosts(tmp_path, OPENSEARCH, inspect_spare_host=spare)
    assert await list_move_findings(hosts) == [("block", wording)]


@pytest.mark.parametrize(
    ("access", "severity"),
    [(BY_ADDRESS, "block"), (Access(("https://h1:9200",)), "block"), (replace(BY_ADDRESS, fingerprint="00"), "warn")],
)
async def test_spare_host_certificate_must_be_valid_for_shardlift(
    tmp_path: Path, access: Access, severity: str, wording
) -> None:
    old = replace(
        OLD,
        certificates={
            "http.p12": ("/http.p12", issue_certificate(CertificateAuthority(tmp_path), "h1", "10.0.0.1", "h1"))
        },
    )
    _, hosts = make_remote_hosts(tmp_path, ELASTIC, access, fetch_footprint=old)
    assert await list_move_findings(hosts) == [(severity, wording)]


def make_archive_responses(content: bytes, kind: str = "list_plugins") -> dict[str, object]:
    """Return the agent responses of a host that has one archive to transfer."""
    buffer, file = io.BytesIO(), tarfile.TarInfo("./icu.jar")
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        file.size = len(content)
        archive.addfile(file, io.BytesIO(content))
    data = buffer.getvalue()
    return {
        "pack_node_files": (
            (("config", "/etc/opensearch"),),
            (NodeArchive(kind, "icu", hashlib.sha256(data).hexdigest(), len(data)),),
        ),
        "read_archive_part": lambda *args: data[args[-1] * ARCHIVE_PART_BYTES :][:ARCHIVE_PART_BYTES],
    }


async def test_unreadable_certificate_is_verified_during_rehearsal(tmp_path: Path, wording) -> None:
    ca = CertificateAuthority(tmp_path)
    old = replace(OLD, certificates={"http.p12": ("/http.p12", issue_certificate(ca, "h1", "10.0.0.1"))})
    new = SpareHostReport("", certificates={"/http.p12": ""})
    agent, hosts = make_remote_hosts(
        tmp_path, ELASTIC, fetch_footprint=old, inspect_spare_host=new, **make_archive_responses(b"")
    )
    assert await list_move_findings(hosts) == [("warn", wording)]
    agent.responses["rehearse_start"] = [
        Rehearsal(True, served_certificates=((f"10.0.0.4:{NODES[0].http_port}", issue_certificate(ca, "h4", address)),))
        for address in ("10.0.0.5", "10.0.0.4")
    ]
    with pytest.raises(DriverError) as raised:
        await hosts.prepare_new_host(NODES[0], HOSTS["n1"], task_id="k", zone=None)
    assert raised.value.message == wording
    assert "10.0.0.5" in raised.value.message
    await hosts.prepare_new_host(NODES[0], HOSTS["n1"], task_id="k", zone=None)


async def test_inconclusive_rehearsal_on_the_new_host_returns_its_cause(tmp_path: Path) -> None:
    rehearsal = Rehearsal(None, "too little memory")
    _, hosts = make_remote_hosts(tmp_path, PLAIN, rehearse_start=rehearsal, **make_archive_responses(b""))
    assert await hosts.prepare_new_host(NODES[0], HOSTS["n1"], task_id="k", zone=None) == rehearsal.cause


@pytest.mark.slow
async def test_large_plugin_is_transferred_once_in_chunks(tmp_path: Path) -> None:
    content = bytes(range(256)) * (20 * 4096)
    agent, hosts = make_remote_hosts(tmp_path, PLAIN, rehearse_start=Rehearsal(True), **make_archive_responses(content))
    await hosts.prepare_new_host(NODES[0], HOSTS["n1"], task_id="k", zone=None)
    parts = [args for args in agent.calls if args[0] == "upload_part"]
    with tarfile.open(fileobj=io.BytesIO(b"".join(args[-1] for args in parts))) as arrived:
        assert arrived.extractfile("./icu.jar").read() == content
    assert len(parts) == 2
    agent.responses["list_staged_files"], fetched = [frozenset({parts[0][3]})], agent.count_calls("read_archive_part")
    await hosts.prepare_new_host(NODES[0], HOSTS["n1"], task_id="k", zone=None)
    assert agent.count_calls("read_archive_part") == fetched


@pytest.mark.parametrize(
    ("resolved", "short", "long"), [(("h4", "h4.net"), "h4", "h4.net"), ((), "10.0.0.4", "10.0.0.4")]
)
async def test_host_name_is_replaced_by_resolvable_name_or_address(tmp_path: Path, resolved, short, long) -> None:
    new = SpareHostReport(
        "10.0.0.4", ("h4", "h4.net"), resolved_addresses=frozenset({("alias.net", "10.0.0.1"), ("h2", "10.0.0.2")})
    )
    old = SpareHostReport("10.0.0.1", ("h1",), resolved_addresses=frozenset((name, "10.0.0.4") for name in resolved))
    _, hosts = make_remote_hosts(
        tmp_path, PLAIN, list_data_dirs=("/",), inspect_spare_host=lambda peer, *_: old if peer == new.address else new
    )
    assert (await hosts.inspect_new_host(NODES[0], "h4")).name_map == {
        "h1": short,
        "alias.net": long,
        "10.0.0.1": "10.0.0.4",
    }


async def test_reverted_move_restores_seed_hosts_on_other_nodes(tmp_path: Path) -> None:
    agent, hosts = make_remote_hosts(tmp_path, PLAIN.replace("h1", "h4"))
    await hosts.revert_seed_hosts(NODES[0], HOSTS["n1"], task_id="k")
    assert [args[-1] for args in agent.calls if args[0] == "write_config_file"] == [PLAIN.encode()] * 2
