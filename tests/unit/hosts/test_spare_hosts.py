"""Tests for the checks on spare hosts, both during planning and in the task before any node stops."""

from __future__ import annotations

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
from shardlift.hosts.agent.moves import PIECE_BYTES, Footprint, PathSeen, Piece, Place, SpareSeen
from shardlift.hosts.ssh.driver import RemoteHosts
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import Access, ForcedZones, Installed, NewHost, Rehearsal
from tests.support.clusters.observations import CLUSTER
from tests.support.fake_hosts.certificates import NOW, Authority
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
INSTALLED = Installed("deb", "opensearch", "2.19.4", "installed")


def hosts_with(folder: Path, settings: str, access: Access = BY_ADDRESS, **answers) -> tuple[FakeAgent, RemoteHosts]:
    def read(_unit: str, name: str) -> bytes | None:
        return settings.encode() if name == "opensearch.yml" else None

    usual = {"read": read, "footprint": OLD, "survey": SpareSeen(""), "installed": INSTALLED, "staged": frozenset()}
    agent = FakeAgent(**{verb: [answer] for verb, answer in (usual | answers).items()})
    units = dict.fromkeys((node.name for node in NODES), "opensearch.service")
    return agent, RemoteHosts(NODES, units, lambda _: agent, Catalogue(folder), ImageStore(folder), access=access)


async def found(hosts: RemoteHosts) -> list[str]:
    findings = (await hosts.foresee_moves({"n1": HOSTS["n1"]}, {}, None)).findings
    assert {one.subject for one in findings} <= {"h4"}
    return [f"{one.severity}: {one.reason}" for one in findings]


def issued(authority: Authority, subject: str, address: str | None, name: str = "*.example.org", **more) -> str:
    files = authority.issue(subject, address=address, name=name, **more)
    return b64encode(ssl.PEM_cert_to_DER_cert(files.cert.read_text())).decode()


async def test_each_change_is_shown_under_the_host_that_gets_it(tmp_path: Path) -> None:
    _, hosts = hosts_with(tmp_path, PLAIN)
    foreseen = await hosts.foresee_moves(HOSTS, {"n1": "c", "n2": "c"}, FORCED)

    def added(diffs: dict[str, tuple[str, ...]]) -> dict[str, list[str]]:
        return {name: [one[1:] for one in "".join(of).split("\n")[2:] if one[0] == "+"] for name, of in diffs.items()}

    final = ["discovery.seed_hosts: [h4, h5, h3]", f"{FORCED.setting}: b,c"]
    assert added(foreseen.arriving) == {name: ["node.attr.rack: c", *final, f"node.name: {name}"] for name in HOSTS}
    assert added(foreseen.staying) == {"n1": [], "n2": ["discovery.seed_hosts: [h4, h2, h3]"], "n3": final}


DATA, REPO = Place("data", "/data/search", "/data", "xfs", True), Place("repo", "/mnt/b", "/mnt/b", "nfs4", True)


@pytest.mark.parametrize(
    ("place", "seen", "says"),
    [
        (replace(DATA, mount="/"), PathSeen("missing", "/"), None),
        (DATA, PathSeen("adoptable", "/data/search", "/data/search"), None),
        (DATA, PathSeen("missing", "/"), "warn: the data directory /data/search will be on the system disk of h4"),
        (DATA, PathSeen("closed", "/data"), "block: the user search cannot enter /data"),
        (DATA, PathSeen("locked", "/data"), "block: the user search cannot write to /data/search"),
        (
            DATA,
            PathSeen("writable", "/data/search", filled=True),
            "block: the data directory /data/search is not empty",
        ),
        (REPO, PathSeen("writable", "/mnt/b", "/mnt/b", filled=True), None),
        (REPO, PathSeen("missing", "/mnt"), "block: the snapshot directory /mnt/b does not exist on h4"),
        (REPO, PathSeen("adoptable", "/mnt/b"), "block: the snapshot directory /mnt/b is on the system disk on h4"),
        (REPO, PathSeen("adoptable", "/mnt/b", "/mnt/b"), "block: the user search cannot write to /mnt/b"),
        (replace(REPO, writable=False), PathSeen("readonly", "/mnt/b", "/mnt/b"), None),
    ],
)
async def test_folders_and_mounts(tmp_path: Path, place: Place, seen: PathSeen, says: str | None) -> None:
    old, new = replace(OLD, places=(place,)), SpareSeen("", paths={place.path: seen})
    assert await found(hosts_with(tmp_path, PLAIN, footprint=old, survey=new)[1]) == ([says] if says else [])


async def test_what_does_not_move_is_named(tmp_path: Path) -> None:
    old = replace(OLD, needs=("/opt/java",), stays=("/a.key",), map_count=10**6, mentions=("/etc/default/opensearch",))
    new = SpareSeen("", paths={"/opt/java": PathSeen("missing", "/opt")}, lacks=(("user", "search"), ("group", "ops")))
    assert await found(hosts_with(tmp_path, PLAIN, footprint=old, survey=new)[1]) == [
        "warn: n1 uses /opt/java, which is missing on h4",
        "warn: /a.key of n1 will not be copied",
        "warn: h4 does not have the group ops, so their files will be owned by root",
        "warn: n1 has a higher vm.max_map_count than it will have on h4",
        "warn: /etc/default/opensearch of n1 will still contain the address 10.0.0.1",
    ]


async def test_a_zone_that_is_not_in_the_file_cannot_change(tmp_path: Path) -> None:
    _, hosts = hosts_with(tmp_path, "cluster.name: books\n")
    (finding,) = (await hosts.foresee_moves({"n1": HOSTS["n1"]}, {"n1": "c"}, None)).findings
    assert (finding.severity, finding.evidence) == ("block", "opensearch.yml has no node.attr.rack")


@pytest.mark.parametrize(
    ("old", "new", "says"),
    [
        (("h1", "10.0.0.1"), ("h4", "10.0.0.4"), None),
        (("h1", None, "h1"), ("h4", None, "h4"), None),
        (("h1", None, "other"), None, None),  # implies that host names are not verified
        (("h1", "10.0.0.1"), None, "block: /node.pem is valid for 10.0.0.1, but not for 10.0.0.4"),
        (("h1", None, "h1"), None, "block: /node.pem is valid for h1, but not for h4"),
        (("h1", "10.0.0.1", "h1"), ("h4", None, "h4"), "warn: /node.pem is valid for h4, but not for 10.0.0.4"),
        (("h1", "10.0.0.1"), ("new", "10.0.0.4"), "block: the subject CN=new of /node.pem is not in nodes_dn"),
        (("own", "10.0.0.1"), ("new", "10.0.0.4"), None),  # implies that nodes are recognized by other means
    ],
)
async def test_the_other_nodes_must_accept_the_certificate(tmp_path: Path, old, new, says: str | None) -> None:
    authority = Authority(tmp_path)
    footprint = replace(OLD, certificates={"node.pem": ("/node.pem", issued(authority, *old))})
    there = SpareSeen("", certificates={"/node.pem": issued(authority, *new)} if new else {})
    assert await found(hosts_with(tmp_path, OPENSEARCH, footprint=footprint, survey=there)[1]) == [says] * bool(says)


async def test_an_expired_certificate_blocks(tmp_path: Path) -> None:
    there = SpareSeen(
        "", certificates={"node.pem": issued(Authority(tmp_path), "h4", "10.0.0.4", until=NOW - timedelta(1))}
    )
    assert await found(hosts_with(tmp_path, OPENSEARCH, survey=there)[1]) == [
        "block: the certificate in node.pem has expired"
    ]


@pytest.mark.parametrize(
    ("access", "severity"),
    [(BY_ADDRESS, "block"), (Access(("https://h1:9200",)), "block"), (replace(BY_ADDRESS, fingerprint="00"), "warn")],
)
async def test_shardlift_itself_must_accept_it(tmp_path: Path, access: Access, severity: str) -> None:
    old = replace(OLD, certificates={"http.p12": ("/http.p12", issued(Authority(tmp_path), "h1", "10.0.0.1", "h1"))})
    assert await found(hosts_with(tmp_path, ELASTIC, access, footprint=old)[1]) == [
        f"{severity}: /http.p12 is valid for h1, 10.0.0.1, but not for h4, 10.0.0.4"
    ]


def packed(content: bytes, kind: str = "plugins") -> dict[str, object]:
    """Return the agent responses of a host that has one archive to transfer."""
    made, file = io.BytesIO(), tarfile.TarInfo("./icu.jar")
    with tarfile.open(fileobj=made, mode="w") as archive:
        file.size = len(content)
        archive.addfile(file, io.BytesIO(content))
    whole = made.getvalue()
    return {
        "pack": (
            (("config", "/etc/opensearch"),),
            (Piece(kind, "icu", hashlib.sha256(whole).hexdigest(), len(whole)),),
        ),
        "packed": lambda *words: whole[words[-1] * PIECE_BYTES :][:PIECE_BYTES],
    }


async def test_the_task_asks_the_copy_what_the_check_cannot_read(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    old = replace(OLD, certificates={"http.p12": ("/http.p12", issued(authority, "h1", "10.0.0.1"))})
    new = SpareSeen("", certificates={"/http.p12": ""})
    agent, hosts = hosts_with(tmp_path, ELASTIC, footprint=old, survey=new, **packed(b""))
    assert await found(hosts) == [
        "warn: Shardlift cannot read /http.p12, so it cannot yet verify that the certificate is valid for h4"
    ]
    agent.answers["rehearse"] = [
        Rehearsal(True, served=((f"10.0.0.4:{NODES[0].http_port}", issued(authority, "h4", address)),))
        for address in ("10.0.0.5", "10.0.0.4")
    ]
    with pytest.raises(
        DriverError, match=r"n1 cannot move to h4: /http.p12 is valid for .*10.0.0.5, but not for 10.0.0.4"
    ):
        await hosts.move_in(NODES[0], HOSTS["n1"], key="k", zone=None)
    await hosts.move_in(NODES[0], HOSTS["n1"], key="k", zone=None)


async def test_a_large_plugin_travels_in_parts_and_only_once(tmp_path: Path) -> None:
    content = bytes(range(256)) * (20 * 4096)
    agent, hosts = hosts_with(tmp_path, PLAIN, rehearse=Rehearsal(True), **packed(content))
    await hosts.move_in(NODES[0], HOSTS["n1"], key="k", zone=None)
    parts = [words for words in agent.asked if words[0] == "receive"]
    with tarfile.open(fileobj=io.BytesIO(b"".join(words[-1] for words in parts))) as arrived:
        assert arrived.extractfile("./icu.jar").read() == content
    assert len(parts) == 2
    agent.answers["staged"], fetched = [frozenset({parts[0][3]})], agent.count("packed")
    await hosts.move_in(NODES[0], HOSTS["n1"], key="k", zone=None)
    assert agent.count("packed") == fetched


@pytest.mark.parametrize(
    ("resolved", "short", "long"), [(("h4", "h4.net"), "h4", "h4.net"), ((), "10.0.0.4", "10.0.0.4")]
)
async def test_a_name_gives_way_to_one_that_the_others_can_resolve(tmp_path: Path, resolved, short, long) -> None:
    new = SpareSeen("10.0.0.4", ("h4", "h4.net"), resolves=frozenset({("alias.net", "10.0.0.1"), ("h2", "10.0.0.2")}))
    old = SpareSeen("10.0.0.1", ("h1",), resolves=frozenset((name, "10.0.0.4") for name in resolved))
    _, hosts = hosts_with(
        tmp_path, PLAIN, data_folders=("/",), survey=lambda peer, *_: old if peer == new.address else new
    )
    assert (await hosts.survey(NODES[0], "h4")).renamed == {"h1": short, "alias.net": long, "10.0.0.1": "10.0.0.4"}


async def test_the_others_find_a_node_that_has_returned_at_its_old_host(tmp_path: Path) -> None:
    agent, hosts = hosts_with(tmp_path, PLAIN.replace("h1", "h4"))
    await hosts.follow_return(NODES[0], HOSTS["n1"], key="k")
    assert [words[-1] for words in agent.asked if words[0] == "write"] == [PLAIN.encode()] * 2
