"""Tests that downloads trust the same CAs as other connections and retry if the server is busy."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.images.store import ImageStore
from tests.support.fake_hosts.certificates import CertificateAuthority
from tests.support.fake_hosts.driver_fakes import make_archive, make_image
from tests.support.file_server import FileServer


@pytest.mark.slow
def test_download_trusts_custom_ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive, ca = make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4"), CertificateAuthority(tmp_path)
    with closing(FileServer(tmp_path, ca.issue_certificate())) as server:
        image = replace(make_image(archive, "i", "2.19.4"), path=None, url=f"{server.url}/{archive.name}")
        with pytest.raises(DriverError, match=r"an untrusted CA.*SHARDLIFT_TLS_CA_FILE"):
            ImageStore(tmp_path / "images").pull(image)
        monkeypatch.setenv("SHARDLIFT_TLS_CA_FILE", str(ca.file))
        assert ImageStore(tmp_path / "images").pull(image).read_bytes() == archive.read_bytes()


def test_download_retries_when_server_is_busy(tmp_path: Path) -> None:
    archive = make_archive(tmp_path / "opensearch-2.19.4.zip", "2.19.4")
    with closing(FileServer(tmp_path, busy=2)) as server:
        image = replace(make_image(archive, "i", "2.19.4"), path=None, url=f"{server.url}/{archive.name}")
        assert ImageStore(tmp_path / "images").pull(image).read_bytes() == archive.read_bytes()
        assert len(server.requested_paths) == 3
