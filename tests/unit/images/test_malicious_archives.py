"""Tests for rejecting malicious image archives and image descriptors."""

import gzip
import io
import struct
import tarfile
import tracemalloc
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from shardlift.cli.main import run
from shardlift.errors import DriverError, UsageError
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.simulator.clusters import SimulatedClusters
from tests.support.fake_hosts.driver_fakes import make_archive, make_image

_CORE = "e/lib/opensearch-core-2.19.4.jar"
_MIB = 1024**2
_BOMB_BYTES = 96 * _MIB
_MEMORY_MAX_BYTES = 66 * _MIB  # a listing of up to 32 MiB is in memory twice while it is read


def _write_symlink_bomb(path: Path) -> None:
    """Write a zip archive with a symlink whose target is 96 MiB long."""
    link = zipfile.ZipInfo("e/link")
    link.external_attr = 0o120777 << 16
    link.compress_type = zipfile.ZIP_DEFLATED
    with zipfile.ZipFile(path, "w") as out, out.open(link, "w") as sink:
        for _ in range(_BOMB_BYTES // _MIB):
            sink.write(bytes(_MIB))


def _write_symlink_bomb_with_false_size(path: Path) -> None:
    """Write a zip archive with a 96 MiB symlink target whose declared size is 10 bytes."""
    _write_symlink_bomb(path)
    content = bytearray(path.read_bytes())
    at = content.rindex(b"PK\x01\x02")
    content[at + 24 : at + 28] = struct.pack("<I", 10)
    path.write_bytes(content)


def _write_long_name_bomb(path: Path) -> None:
    """Write a tar archive whose first member has a 96 MiB name."""
    name = tarfile.TarInfo("././@LongLink")
    name.type, name.size = tarfile.GNUTYPE_LONGNAME, _BOMB_BYTES
    with gzip.open(path, "wb", compresslevel=1) as out:
        out.write(name.tobuf(tarfile.GNU_FORMAT))
        for _ in range(_BOMB_BYTES // _MIB):
            out.write(bytes(_MIB))
        out.write(tarfile.TarInfo("x").tobuf())


@pytest.mark.slow
@pytest.mark.parametrize("bomb", [_write_symlink_bomb, _write_symlink_bomb_with_false_size, _write_long_name_bomb])
def test_decompression_bomb_does_not_exhaust_memory(tmp_path: Path, bomb: Callable[[Path], None], wording) -> None:
    file = tmp_path / "bomb"
    bomb(file)
    assert file.stat().st_size < 4 * _MIB
    tracemalloc.start()
    try:
        with pytest.raises(DriverError) as raised:
            ImageCatalog(tmp_path / "images").add(file)
        assert raised.value.remedy == wording
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < _MEMORY_MAX_BYTES


@pytest.mark.slow
def test_archive_with_too_many_members_is_rejected(tmp_path: Path, wording) -> None:
    (tmp_path / "a").write_bytes(tarfile.TarInfo("x").tobuf() * 60_000)
    with pytest.raises(DriverError) as raised:
        ImageCatalog(tmp_path / "images").add(tmp_path / "a")
    assert raised.value.message == wording
    assert "50000" in raised.value.message


def test_encrypted_archive_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    archive = make_archive(tmp_path / "x.zip")
    content = bytearray(archive.read_bytes())
    for mark, offset in ((b"PK\x03\x04", 6), (b"PK\x01\x02", 8)):
        at = content.find(mark)
        while at >= 0:
            content[at + offset] |= 1
            at = content.find(mark, at + 1)
    archive.write_bytes(content)
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path / "home"))
    assert run(["image", "add", str(archive)]) == 1
    assert "is encrypted" in capsys.readouterr().err


def test_tar_with_chained_long_name_headers_is_rejected(tmp_path: Path, wording) -> None:
    """The tarfile module recurses once for each consecutive long-name header."""
    name = tarfile.TarInfo("././@LongLink")
    name.type, name.size = tarfile.GNUTYPE_LONGNAME, 1
    (tmp_path / "a").write_bytes((name.tobuf(tarfile.GNU_FORMAT) + b"x".ljust(512, b"\0")) * 5000)
    with pytest.raises(DriverError) as raised:
        ImageCatalog(tmp_path / "images").add(tmp_path / "a")
    assert raised.value.remedy == wording  # the message quotes Python's error


@pytest.mark.parametrize(
    "name", ["../../../victim", "/victim", "..", ".", "", "a/b", "a\n", "a\0b", "-x", "é", "x" * 129]
)
def test_unsafe_image_id_is_rejected(tmp_path: Path, name: str) -> None:
    victim = tmp_path / "victim"
    victim.mkdir()
    archive = make_archive(tmp_path / "x.zip")
    shown = "".join(f"\\u{ord(letter):04x}" for letter in name)
    (tmp_path / "x.toml").write_text(f'id = "{shown}"\npath = "x.zip"\n')
    with pytest.raises(UsageError) as caught:
        ImageCatalog(tmp_path / "images").add(tmp_path / "x.toml")
    assert (caught.value.field, caught.value.value) == ("id", name)
    store = ImageStore(tmp_path / "home" / "images")
    image = make_image(archive, name, "2.19.4")
    for use in (store.pull, store.unpack, store.is_unpacked):
        with pytest.raises(UsageError):
            use(image)
    with pytest.raises(UsageError):
        SimulatedClusters(tmp_path / "home" / "sim").get(name)
    assert victim.is_dir()


@pytest.mark.parametrize("part", ["..", "../x", "a/b", "a..b", ".", "a."])
def test_path_traversal_in_maven_coordinates_is_rejected(tmp_path: Path, part: str) -> None:
    for coordinates in (f"{part}:a:1:zip", f"g:{part}:1:zip", f"g:a:{part}:zip"):
        text = f'coordinates = "{coordinates}"\nengine = "opensearch"\nversion = "1.0.0"\nsha256 = "{"0" * 64}"'
        (tmp_path / "x.toml").write_text(text)
        with pytest.raises(UsageError) as caught:
            ImageCatalog(tmp_path / "images").add(tmp_path / "x.toml")
        assert caught.value.field == "coordinates"


def test_member_larger_than_declared_size_is_rejected(tmp_path: Path, wording) -> None:
    """The free space check relies on the declared member sizes, so they must be enforced."""
    file = tmp_path / "a.zip"
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as out:
        out.writestr(_CORE, "")
        out.writestr("e/large", bytes(8 * _MIB))
    content = bytearray(file.read_bytes())
    at = content.rindex(b"PK\x01\x02")
    content[at + 24 : at + 28] = struct.pack("<I", 10)
    file.write_bytes(content)
    image, store = make_image(file, "i", "2.19.4"), ImageStore(tmp_path / "images")
    store.pull(image)
    with pytest.raises(DriverError) as raised:
        store.unpack(image)
    assert raised.value.remedy == wording  # the message quotes Python's error


def test_tars_with_pax_headers_are_read(tmp_path: Path) -> None:
    with tarfile.open(tmp_path / "a.tar.gz", "w:gz", format=tarfile.PAX_FORMAT) as out:
        for name in ("e/" + "long/" * 60 + "name", _CORE):
            out.addfile(tarfile.TarInfo(name), io.BytesIO())
    assert str(ImageCatalog(tmp_path / "images").add(tmp_path / "a.tar.gz").version) == "2.19.4"
