"""Tests for parsing user-written image descriptors, and for tolerating corrupt entries in the image catalog."""

import json
from pathlib import Path

import pytest

from shardlift.errors import DriverError, NotFoundError, UsageError
from shardlift.images.catalog import ImageCatalog
from shardlift.images.extras import identify_extra_file
from tests.support.fake_hosts.driver_fakes import make_archive

SHA = "1f" * 32
DESCRIPTOR = f"""engine = "opensearch"
version = "3.9.0"
sha256 = "{SHA}"
url = "https://example.test/a.zip"
description = "ours"
"""


@pytest.mark.parametrize(
    "saved",
    [
        DESCRIPTOR.encode(),
        f"# für Köln\n{DESCRIPTOR}".encode(),
        DESCRIPTOR.replace("\n", "\r\n").encode("utf-8-sig"),
        f"[[image]]\n{DESCRIPTOR}".encode(),
        f"[image]\n{DESCRIPTOR}".encode(),
        DESCRIPTOR.replace('"opensearch"', '"OpenSearch"').replace("description", "Description").encode(),
        DESCRIPTOR.replace(SHA, f"{SHA.upper()}  a.zip").encode(),
        DESCRIPTOR.replace(SHA, f"sha256:{SHA}").encode(),
        DESCRIPTOR.replace(SHA, f"SHA256 (a.zip) = {SHA}").encode(),
        DESCRIPTOR.replace('"3.9.0"', '"v3.9.0"').encode(),
        f'{DESCRIPTOR}size_bytes = "900 MiB"'.encode(),
    ],
)
def test_image_descriptor_is_parsed_in_all_syntaxes(tmp_path: Path, saved: bytes) -> None:
    file = tmp_path / "mine.TOML"
    file.write_bytes(saved)
    added = ImageCatalog(tmp_path / "images").add(file)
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
def test_invalid_descriptor_error_includes_cause(tmp_path: Path, before: str, after: str, words: str) -> None:
    file = tmp_path / "mine.toml"
    file.write_bytes(DESCRIPTOR.replace(before, after).encode("latin-1"))
    with pytest.raises(UsageError, match=words):
        ImageCatalog(tmp_path / "images").add(file)


def test_legacy_or_corrupt_entry_does_not_hide_other_images(tmp_path: Path) -> None:
    directory = tmp_path / "images"
    added = ImageCatalog(directory).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    file = directory / "added.toml"
    original = file.read_text()
    old = original.replace(added.id, "acme:2.19.4-p1").replace(added.display_name, "acme")
    file.write_text(f'{original}\n{old}\n[[image]]\nid = "broken"\n')
    catalog = ImageCatalog(directory)
    assert catalog.find(added.id) == added
    image = catalog.find("acme:2.19.4-p1")
    assert image.display_name == "acme"
    assert ":" not in image.id, "the ID is used as a directory name"
    with pytest.raises(NotFoundError) as missing:
        catalog.find("broken")
    assert "added.toml" in str(missing.value.remedy)
    catalog.add(make_archive(tmp_path / "new.zip", "2.19.4", extra={"notes": "new"}))
    assert 'id = "broken"' in file.read_text(), "an unreadable entry is preserved"
    assert ImageCatalog(directory).find("acme:2.19.4-p1") == image


def test_corrupt_catalog_file_is_skipped_and_not_overwritten(tmp_path: Path) -> None:
    directory = tmp_path / "images"
    directory.mkdir()
    (directory / "added.toml").write_text("[[image]\n")
    assert ImageCatalog(directory).find("opensearch:3.4.0")
    with pytest.raises(DriverError, match="is corrupt"):
        ImageCatalog(directory).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    assert (directory / "added.toml").read_text() == "[[image]\n"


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
def test_package_is_identified_by_file_name(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_bytes(b"!<arch>\ndebian-binary   ")
    package = identify_extra_file(tmp_path / name)
    assert package is not None
    assert (package.reference, package.name) == ("opensearch:3.4.0", "deb")


def test_description_with_emoji_round_trips(tmp_path: Path) -> None:
    file, description = tmp_path / "mine.toml", "ours \N{ROCKET}"
    file.write_text(DESCRIPTOR.replace("ours", description), "utf-8")
    added = ImageCatalog(tmp_path / "images").add(file)
    assert ImageCatalog(tmp_path / "images").find(added.id).description == description


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("ours \N{ROCKET}\\\N{ROCKET}", "ours \N{ROCKET}\\\N{ROCKET}"),
        ("\\ud83d\\ude80", "\\ud83d\\ude80"),
        ("caf\udce9", "caf\N{REPLACEMENT CHARACTER}"),
    ],
    ids=["emoji", "backslashes", "undecodable argument"],
)
def test_surrogate_escapes_from_older_release_are_readable(tmp_path: Path, written: str, read: str) -> None:
    directory, file = tmp_path / "images", tmp_path / "mine.toml"
    file.write_text(DESCRIPTOR)
    first, added = ImageCatalog(directory).add(file), directory / "added.toml"
    added.write_text(added.read_text().replace('"ours"', json.dumps(written)))  # the format that 1f3a1b29 wrote
    assert ImageCatalog(directory).find(first.id).description == read
    second = ImageCatalog(directory).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    assert (ImageCatalog(directory).find(first.id).description, ImageCatalog(directory).find(second.id)) == (
        read,
        second,
    )


@pytest.mark.parametrize("field", ["engine", "version"])
def test_entry_without_engine_or_version_is_skipped(tmp_path: Path, field: str) -> None:
    directory = tmp_path / "images"
    added = ImageCatalog(directory).add(make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"))
    lines = (directory / "added.toml").read_text().splitlines()
    (directory / "added.toml").write_text("\n".join(line for line in lines if not line.startswith(f"{field} =")))
    assert added.id not in {image.id for image in ImageCatalog(directory).list_images()}
