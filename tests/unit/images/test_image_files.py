"""Tests for parsing user-written image descriptors, and for tolerating corrupt entries in the image catalog."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from shardlift.errors import DriverError, NotFoundError, UsageError
from shardlift.images.catalogue import Catalogue
from shardlift.images.extras import read_extra
from tests.support.fake_hosts.driver_fakes import make_archive

SHA = "1f" * 32
USUAL = f"""engine = "opensearch"
version = "3.9.0"
sha256 = "{SHA}"
url = "https://example.test/a.zip"
description = "ours"
"""


@pytest.mark.parametrize(
    "saved",
    [
        USUAL.encode(),
        f"# für Köln\n{USUAL}".encode("latin-1"),
        USUAL.replace("\n", "\r\n").encode("utf-8-sig"),
        USUAL.encode("utf-16"),
        f"[[image]]\n{USUAL}".encode(),
        f"[image]\n{USUAL}".encode(),
        USUAL.replace('"opensearch"', '"OpenSearch"').replace("description", "Description").encode(),
        USUAL.replace(SHA, f"{SHA.upper()}  a.zip").encode(),
        USUAL.replace(SHA, f"sha256:{SHA}").encode(),
        USUAL.replace(SHA, f"SHA256 (a.zip) = {SHA}").encode(),
        USUAL.replace('"3.9.0"', '"v3.9.0"').encode(),
        f'{USUAL}size_bytes = "900 MiB"'.encode(),
    ],
)
def test_a_description_means_the_same_in_each_form(tmp_path: Path, saved: bytes) -> None:
    file = tmp_path / "mine.TOML"
    file.write_bytes(saved)
    added = Catalogue(tmp_path / "images").add(file)
    assert (added.reference, added.sha256, added.description) == ("opensearch:3.9.0", SHA, "ours")


@pytest.mark.parametrize(
    ("before", "after", "words"),
    [
        pytest.param('"ours"', "[" * 5000, "nested too deeply", id="deep"),
        ('"3.9.0"', "3.9", "a number as `version`"),
        ("description", "display_nme", "unknown field `display_nme`"),
        ("description", 'id = "acme:1"\ndescription', "'acme:1' is not a valid directory name"),
        ("ours", "K\xf6ln", "line 5 is not UTF-8"),
    ],
)
def test_a_wrong_description_names_the_cause(tmp_path: Path, before: str, after: str, words: str) -> None:
    file = tmp_path / "mine.toml"
    file.write_bytes(USUAL.replace(before, after).encode("latin-1"))
    with pytest.raises(UsageError, match=words):
        Catalogue(tmp_path / "images").add(file)


def test_an_entry_of_an_earlier_release_or_a_damaged_one_hides_no_image(tmp_path: Path) -> None:
    folder = tmp_path / "images"
    added = Catalogue(folder).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    file = folder / "added.toml"
    kept = file.read_text()
    old = kept.replace(added.id, "acme:2.19.4-p1").replace(added.display_name, "acme")
    file.write_text(f'{kept}\n{old}\n[[image]]\nid = "broken"\n')
    catalogue = Catalogue(folder)
    assert catalogue.find(added.id) == added
    found = catalogue.find("acme:2.19.4-p1")
    assert found.display_name == "acme"
    assert ":" not in found.id, "it names a folder"
    with pytest.raises(NotFoundError) as missing:
        catalogue.find("broken")
    assert "added.toml" in str(missing.value.remedy)
    catalogue.add(make_archive(tmp_path / "new.zip", "2.19.4", extra={"notes": "new"}))
    assert 'id = "broken"' in file.read_text(), "an entry that we cannot read stays"
    assert Catalogue(folder).find("acme:2.19.4-p1") == found


def test_a_damaged_list_stops_no_cluster_and_stays_as_it_is(tmp_path: Path) -> None:
    folder = tmp_path / "images"
    folder.mkdir()
    (folder / "added.toml").write_text("[[image]\n")
    assert Catalogue(folder).find("opensearch:3.4.0")
    with pytest.raises(DriverError, match="is corrupt"):
        Catalogue(folder).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    assert (folder / "added.toml").read_text() == "[[image]\n"


@pytest.mark.parametrize(
    "name",
    [
        "opensearch-3.4.0-linux-x64.deb",
        "opensearch-3.4.0-linux-x64.DEB",
        "OpenSearch-3.4.0.deb",
        "opensearch_3.4.0_amd64.deb",
        "opensearch-3.4.0 (1).deb",
    ],
)
def test_a_package_is_known_by_its_name(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_bytes(b"!<arch>\ndebian-binary   ")
    found = read_extra(tmp_path / name)
    assert found is not None
    assert (found.reference, found.name) == ("opensearch:3.4.0", "deb")


def test_a_description_with_an_emoji_can_be_read_again(tmp_path: Path) -> None:
    file, description = tmp_path / "mine.toml", "ours \N{ROCKET}"
    file.write_text(USUAL.replace("ours", description), "utf-8")
    added = Catalogue(tmp_path / "images").add(file)
    assert Catalogue(tmp_path / "images").find(added.id).description == description


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("ours \N{ROCKET}\\\N{ROCKET}", "ours \N{ROCKET}\\\N{ROCKET}"),
        ("\\ud83d\\ude80", "\\ud83d\\ude80"),
        ("caf\udce9", "caf\N{REPLACEMENT CHARACTER}"),
    ],
    ids=["emoji", "backslashes", "undecodable argument"],
)
def test_surrogates_that_an_earlier_release_wrote_hide_no_image(tmp_path: Path, written: str, read: str) -> None:
    directory, file = tmp_path / "images", tmp_path / "mine.toml"
    file.write_text(USUAL)
    first, added = Catalogue(directory).add(file), directory / "added.toml"
    added.write_text(added.read_text().replace('"ours"', json.dumps(written)))  # the format that 1f3a1b29 wrote
    assert Catalogue(directory).find(first.id).description == read
    second = Catalogue(directory).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    assert (Catalogue(directory).find(first.id).description, Catalogue(directory).find(second.id)) == (read, second)


@pytest.mark.parametrize("field", ["engine", "version"])
def test_an_entry_without_its_release_is_skipped(tmp_path: Path, field: str) -> None:
    folder = tmp_path / "images"
    added = Catalogue(folder).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    lines = (folder / "added.toml").read_text().splitlines()
    (folder / "added.toml").write_text("\n".join(line for line in lines if not line.startswith(f"{field} =")))
    assert added.id not in {image.id for image in Catalogue(folder).all()}
