"""Tests for the image catalog, and for downloading, verifying and unpacking image archives."""

import hashlib
import io
import re
import socket
import stat
import tarfile
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
from jgo.maven._core import DEFAULT_REMOTE_REPOS

from shardlift.errors import DriverError, NotFoundError, ShardliftError, UsageError
from shardlift.images.archive import compute_file_sha256
from shardlift.images.catalog import ImageCatalog
from shardlift.images.releases import select_newer_releases
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind, Image, Version
from shardlift.releases.java import get_supported_java_range
from tests.support.fake_hosts.driver_fakes import IDLE_SCRIPT, make_archive, make_image
from tests.support.file_server import FileServer

BUILT_IN_IMAGE_COUNT = 21


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    return make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4")


@pytest.fixture
def served(tmp_path: Path) -> Iterator[FileServer]:
    server = FileServer(tmp_path)
    yield server
    server.close()


def make_remote_image(image: Image, url: str) -> Image:
    return replace(image, path=None, url=url)


# ---- Catalog ----


def test_built_in_catalog_is_complete(tmp_path: Path) -> None:
    images = ImageCatalog(tmp_path).list_images()
    assert len(images) == BUILT_IN_IMAGE_COUNT
    for values in ([i.id for i in images], [i.reference for i in images], [i.sha256 for i in images]):
        assert len(set(values)) == len(images)
    assert [i.priority for i in images] == sorted((i.priority for i in images), reverse=True)
    for image in images:
        assert re.fullmatch(r"\d+\.\d+\.\d+_\d+\.\d+\.\d+_\d{4}", image.display_name)
        assert image.coordinates is not None
        assert image.coordinates.endswith(f":{image.engine}:{image.version}:zip")
        assert (image.java_min, image.java_max) == get_supported_java_range(image.engine, image.version)


@pytest.mark.parametrize(
    ("listed", "newer"),
    [
        ("2.19.4 1.3.20 3.4.0", ""),
        ("2.19.5 2.19.10 3.4.1", "3.4.1 2.19.10"),
        ("2.18.9 1.2.4", ""),  # superseded by 2.19 and 1.3
        ("3.10.0 3.5.2 4.0.0", "4.0.0 3.10.0 3.5.2"),
        ("0.9.0", ""),
    ],
)
def test_newer_releases_exclude_known_and_superseded_versions(listed: str, newer: str) -> None:
    known = [Version.parse(version) for version in ("1.3.20", "2.19.4", "3.4.0")]
    assert " ".join(map(str, select_newer_releases(map(Version.parse, listed.split()), known))) == newer


@pytest.mark.slow
def test_refresh_reports_new_releases_in_repository(
    shardlift, monkeypatch, tmp_path: Path, served: FileServer, wording
) -> None:
    monkeypatch.setitem(DEFAULT_REMOTE_REPOS, "central", served.url)
    code, _, err = shardlift("image", "refresh")
    assert (code, re.sub(r" 404 .*", " 404 <reason>", err)) == (1, wording)
    for engine, releases in (("elasticsearch", ("6.8.23", "99.0.0-rc1")), ("opensearch", ("2.19.4", "2.19.99"))):
        directory = tmp_path / "org" / engine / "distribution" / "integ-test-zip" / engine
        directory.mkdir(parents=True)
        listed = "".join(f"<version>{release}</version>" for release in releases)
        (directory / "maven-metadata.xml").write_text(
            f"<metadata><versioning><versions>{listed}</versions></versioning></metadata>"
        )
    assert shardlift("image", "refresh", "--json")[1] == {"releases": ["opensearch:2.19.99"]}
    code, out, err = shardlift("image", "refresh")
    assert (code, "opensearch:2.19.99" in out, "shardlift image add FILE" in err) == (0, True, True)


@pytest.mark.parametrize("field", ["id", "display_name", "reference"])
def test_find_image_by_id_display_name_or_reference(tmp_path: Path, field: str) -> None:
    catalog = ImageCatalog(tmp_path)
    for image in catalog.list_images():
        assert catalog.find(getattr(image, field)) == image


def test_unknown_image_error_suggests_similar_images(tmp_path: Path) -> None:
    with pytest.raises(NotFoundError) as caught:
        ImageCatalog(tmp_path).find("opensearch:2.19.40")
    assert "opensearch:2.19.4" in str(caught.value.remedy)
    assert "shardlift image list" in str(caught.value.remedy)


def test_added_archive_is_inspected_and_persisted(tmp_path: Path, archive: Path) -> None:
    added = ImageCatalog(tmp_path / "images").add(archive)
    assert (added.engine, added.version) == (EngineKind.OPENSEARCH, Version(2, 19, 4))
    assert added.sha256 == hashlib.sha256(archive.read_bytes()).hexdigest()
    assert (added.java_min, added.java_max) == (11, 21)
    reloaded = ImageCatalog(tmp_path / "images")
    assert reloaded.find(added.id) == added
    assert reloaded.find("opensearch:2.19.4") == added  # an added image takes precedence
    assert reloaded.add(archive) == added
    assert len(reloaded.list_images()) == BUILT_IN_IMAGE_COUNT + 1


def test_most_recently_added_image_takes_precedence(tmp_path: Path) -> None:
    catalog = ImageCatalog(tmp_path / "images")
    shipped = catalog.find("opensearch:2.19.4")
    builds = [make_archive(tmp_path / f"{name}.zip", extra={"notes": name}) for name in ("first", "second")]
    first, second = (catalog.add(build) for build in builds)
    for _ in range(2):
        of_version = [image for image in catalog.list_images() if image.reference == shipped.reference]
        assert of_version == [second, first, shipped]
        assert catalog.add(builds[0]) == first, "adding it again changes nothing"
    assert catalog.find("opensearch:2.19.4") == second
    assert catalog.find(first.display_name) == first


def test_duplicate_display_name_is_rejected(tmp_path: Path, archive: Path) -> None:
    catalog = ImageCatalog(tmp_path / "images")
    existing_name = catalog.find("opensearch:2.19.5").display_name
    description = tmp_path / "mine.toml"
    description.write_text(f'path = "{archive.name}"\ndisplay_name = "{existing_name}"\n')
    with pytest.raises(UsageError, match=f"{existing_name}.*opensearch:2.19.5") as caught:
        catalog.add(description)
    assert caught.value.field == "display_name"
    assert len(catalog.list_images()) == BUILT_IN_IMAGE_COUNT


def test_add_image_from_descriptor_file(tmp_path: Path, archive: Path) -> None:
    description = tmp_path / "mine.toml"
    description.write_text('path = "opensearch-2.19.4.zip"\ndescription = "ours \\u007f \\"x\\""\npriority = 7\n')
    catalog = ImageCatalog(tmp_path / "images")
    added = catalog.add(description)
    assert (added.priority, added.path, added.description) == (7, str(archive), 'ours \x7f "x"')
    assert catalog.find(added.id) == added
    description.write_text('path = "opensearch-2.19.4.zip"\npriority = "5"\n')
    assert catalog.add(description).priority == 5
    description.write_text(
        f'url = "https://example.test/x.zip"\nengine = "opensearch"\nversion = "9.9.9"\nsha256 = "{"0" * 64}"\n'
    )
    assert catalog.add(description).url == "https://example.test/x.zip"


@pytest.mark.parametrize(
    ("text", "field"),
    [
        ("nonsense", "file"),
        ('path = "missing.zip"', "path"),
        (f'path = "opensearch-2.19.4.zip"\nsha256 = "{"0" * 64}"', "sha256"),
        ('url = "https://x.test/a"\nengine = "opensearch"\nversion = "1.0.0"', "sha256"),
        (f'url = "ftp://x.test/a"\nengine = "opensearch"\nversion = "1.0.0"\nsha256 = "{"0" * 64}"', "url"),
        (f'url = "https://x.test/a"\nengine = "solr"\nversion = "1.0.0"\nsha256 = "{"0" * 64}"', "engine"),
        (f'engine = "opensearch"\nversion = "1.0.0"\nsha256 = "{"0" * 64}"', "path"),
        (f'coordinates = "x"\nengine = "opensearch"\nversion = "1.0.0"\nsha256 = "{"0" * 64}"', "coordinates"),
    ],
)
def test_invalid_descriptor_error_identifies_field(tmp_path: Path, archive: Path, text: str, field: str) -> None:
    assert archive.exists()
    description = tmp_path / "bad.toml"
    description.write_text(text)
    with pytest.raises(UsageError) as caught:
        ImageCatalog(tmp_path / "images").add(description)
    assert caught.value.field == field
    assert len(ImageCatalog(tmp_path / "images").list_images()) == BUILT_IN_IMAGE_COUNT


@pytest.mark.parametrize("content", [b"", b"PK\x03\x04 broken", b"just text"])
def test_non_archive_file_is_rejected(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "x.zip"
    file.write_bytes(content)
    with pytest.raises(ShardliftError) as caught:
        ImageCatalog(tmp_path / "images").add(file)
    assert str(file) in caught.value.message
    with pytest.raises(UsageError):
        ImageCatalog(tmp_path / "images").add(tmp_path / "missing.zip")


# ---- Pulling ----


def test_pull_reports_progress_and_downloads_once(tmp_path: Path, archive: Path, served: FileServer) -> None:
    image = make_remote_image(make_image(archive, "i", "2.19.4"), f"{served.url}/{archive.name}")
    store = ImageStore(tmp_path / "images")
    assert not store.is_pulled(image)
    seen: list[tuple[int, int]] = []
    path = store.pull(image, lambda done, total: seen.append((done, total)))
    assert path.read_bytes() == archive.read_bytes()
    assert store.is_pulled(image)
    assert seen[-1] == (image.size_bytes, image.size_bytes)
    store.pull(image)
    assert len(served.requested_paths) == 1


def test_concurrent_pulls_download_once(tmp_path: Path, archive: Path, served: FileServer) -> None:
    image = make_remote_image(make_image(archive, "i", "2.19.4"), f"{served.url}/{archive.name}")
    with ThreadPoolExecutor(4) as pool:
        paths = list(pool.map(lambda _: ImageStore(tmp_path / "images").pull(image), range(4)))
        engines = set(pool.map(lambda _: ImageStore(tmp_path / "images").unpack(image), range(4)))
    assert len(set(paths)) == len(engines) == 1
    assert len(served.requested_paths) == 1


def test_checksum_mismatch_is_reported_and_download_is_deleted(
    tmp_path: Path, archive: Path, served: FileServer
) -> None:
    image = replace(
        make_remote_image(make_image(archive, "i", "2.19.4"), f"{served.url}/{archive.name}"), sha256="0" * 64
    )
    store = ImageStore(tmp_path / "images")
    with pytest.raises(DriverError) as caught:
        store.pull(image)
    assert "0" * 64 in caught.value.message
    assert hashlib.sha256(archive.read_bytes()).hexdigest() in caught.value.message
    assert not store.is_pulled(image)
    assert [path for path in (tmp_path / "images").rglob("*") if path.is_file() and path.suffix != ".lock"] == []


def test_download_error_has_remedy(tmp_path: Path, archive: Path, served: FileServer) -> None:
    with socket.socket() as sock:  # bound but not listening, so it refuses connections
        sock.bind(("127.0.0.1", 0))
        for url in (f"http://127.0.0.1:{sock.getsockname()[1]}/x.zip", f"{served.url}/missing.zip"):
            with pytest.raises(DriverError, match="cannot download") as caught:
                ImageStore(tmp_path / "images").pull(make_remote_image(make_image(archive, "i", "2.19.4"), url))
            assert "SHARDLIFT_IMAGE_CACHE" in str(caught.value.remedy)


def test_pull_from_cache_skips_download(tmp_path: Path, archive: Path, served: FileServer) -> None:
    image = make_remote_image(make_image(archive, "i", "2.19.4"), f"{served.url}/x.zip")
    cache = tmp_path / "cache"
    cache.mkdir()
    archive.rename(cache / image.sha256)
    store = ImageStore(tmp_path / "images", cache=cache)
    assert hashlib.sha256(store.pull(image).read_bytes()).hexdigest() == image.sha256
    maven = replace(image, url=None, coordinates="g.h:opensearch:2.19.4:zip", id="j")
    directory = cache / "g" / "h" / "opensearch" / "2.19.4"
    directory.mkdir(parents=True)
    (cache / image.sha256).rename(directory / "opensearch-2.19.4.zip")
    assert ImageStore(tmp_path / "other", cache=cache).pull(maven).is_file()
    assert served.requested_paths == []


def test_modifying_source_does_not_change_pulled_archive(tmp_path: Path, archive: Path) -> None:
    archive.chmod(0o666)
    image = make_image(archive, "img", "2.19.4")
    pulled = ImageStore(tmp_path / "images").pull(image)
    archive.write_bytes(b"another engine")
    assert compute_file_sha256(pulled) == image.sha256


def test_corrupt_cache_file_is_ignored(tmp_path: Path, archive: Path, served: FileServer) -> None:
    image = make_remote_image(make_image(archive, "i", "2.19.4"), f"{served.url}/{archive.name}")
    (tmp_path / "cache").mkdir()
    (tmp_path / "cache" / image.sha256).write_bytes(b"damaged")
    assert ImageStore(tmp_path / "images", cache=tmp_path / "cache").pull(image).is_file()
    assert len(served.requested_paths) == 1


def test_insufficient_disk_space_fails_before_download(tmp_path: Path, archive: Path) -> None:
    image = replace(make_image(archive, "i", "2.19.4"), size_bytes=2**60)
    with pytest.raises(DriverError, match="are free"):
        ImageStore(tmp_path / "images").pull(image)


# ---- Unpacking ----


def test_unpack_creates_complete_readable_engine_directory(tmp_path: Path, archive: Path, wording) -> None:
    image = make_image(archive, "i", "2.19.4")
    store = ImageStore(tmp_path / "images")
    leftover = tmp_path / "images" / "cache" / "i.crashed.tmp"
    (leftover / "engine").mkdir(parents=True)
    with pytest.raises(DriverError) as raised:
        store.unpack(image)
    assert raised.value.message == wording
    store.pull(image)
    assert not store.is_unpacked(image)
    engine = store.unpack(image)
    assert (engine / "bin" / "opensearch").read_text() == IDLE_SCRIPT
    assert stat.S_IMODE((engine / "bin" / "opensearch").stat().st_mode) == 0o755
    assert stat.S_IMODE((engine / "bin" / "notes.txt").stat().st_mode) == 0o644
    assert store.load_unpacked_image("i").version == Version(2, 19, 4)
    assert store.is_unpacked(image)
    assert not leftover.exists()
    inode = engine.stat().st_ino
    assert store.unpack(image).stat().st_ino == inode
    with pytest.raises(DriverError) as raised:
        store.load_unpacked_image("other")
    assert raised.value.message == wording


def make_malicious_zip(path: Path, name: str) -> Path:
    with zipfile.ZipFile(path, "w") as out:
        out.writestr("e/lib/opensearch-core-2.19.4.jar", "")
        out.writestr(name, "bad")
    return path


def make_tar_with_member(path: Path, member: tarfile.TarInfo, then: str | None = None) -> Path:
    with tarfile.open(path, "w:gz") as out:
        out.addfile(tarfile.TarInfo("e/lib/opensearch-core-2.19.4.jar"), io.BytesIO())
        out.addfile(member)
        if then is not None:
            out.addfile(tarfile.TarInfo(then), io.BytesIO())
    return path


def make_link_member(kind: bytes, target: str) -> tarfile.TarInfo:
    member = tarfile.TarInfo("e/link")
    member.type, member.linkname = kind, target
    return member


@pytest.mark.parametrize("case", ["dots", "absolute", "link", "absolute link", "through a link", "hard link", "device"])
def test_archive_cannot_write_outside_target_directory(tmp_path: Path, case: str, wording) -> None:
    file = tmp_path / "a"
    {
        "dots": lambda: make_malicious_zip(file, "e/../../escaped"),
        "absolute": lambda: make_malicious_zip(file, f"{tmp_path}/escaped"),
        "link": lambda: make_tar_with_member(file, make_link_member(tarfile.SYMTYPE, "../../../escaped")),
        "absolute link": lambda: make_tar_with_member(
            file, make_link_member(tarfile.SYMTYPE, str(tmp_path / "escaped"))
        ),
        "through a link": lambda: make_tar_with_member(file, make_link_member(tarfile.SYMTYPE, "lib"), "e/link/x"),
        "hard link": lambda: make_tar_with_member(file, make_link_member(tarfile.LNKTYPE, "/etc/passwd")),
        "device": lambda: make_tar_with_member(file, make_link_member(tarfile.CHRTYPE, "")),
    }[case]()
    image = make_image(file, "i", "2.19.4")
    store = ImageStore(tmp_path / "images")
    store.pull(image)
    with pytest.raises(DriverError) as raised:
        store.unpack(image)
    assert raised.value.message.replace(image.sha256, "<sha256>") == wording
    assert not store.is_unpacked(image)
    assert not (tmp_path / "escaped").exists()
    assert list((tmp_path / "images").glob("cache/*.tmp")) == []


def test_tarball_with_internal_symlinks_is_unpacked(tmp_path: Path) -> None:
    file = make_tar_with_member(
        tmp_path / "a.tar.gz", make_link_member(tarfile.SYMTYPE, "lib/opensearch-core-2.19.4.jar")
    )
    image = make_image(file, "i", "2.19.4")
    store = ImageStore(tmp_path / "images")
    store.pull(image)
    assert (store.unpack(image) / "link").resolve().name == "opensearch-core-2.19.4.jar"
    assert ImageCatalog(tmp_path / "images").add(file).version == Version(2, 19, 4)
