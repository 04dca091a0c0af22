"""Retrieval of image archives from a Maven repository, a URL, a file or a cache directory."""

import os
import shutil
import ssl
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import httpx
lazy from jgo.maven import MavenContext

from shardlift.config.settings import load_settings
from shardlift.errors import DriverError
from shardlift.messages.remedy import advise
from shardlift.model import Image
from shardlift.tls.contexts import create_client_tls_context

Progress = Callable[[int, int], None]
"""A callback that receives the bytes downloaded so far and the total size (0 if unknown)."""

_READ_TIMEOUT_S = 30
_ARCHIVE_MAX_BYTES = 8 * 1024**3
_TRIES, _PAUSE_MAX_S = 4, 60  # when the server is busy


def fetch_archive(image: Image, target: Path, progress: Progress | None) -> None:
    """Write the image's archive to `target`. Raises DriverError if it cannot be downloaded."""
    if image.path is not None:
        link_or_copy(Path(image.path), target)
        return
    urls = [image.url] if image.url else list(iter_maven_urls(_build_maven_path(image.coordinates or "")))
    for url in urls:
        try:
            _download(image, url, target, progress)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            missing = isinstance(error, httpx.HTTPStatusError) and error.response.status_code == HTTPStatus.NOT_FOUND
            if not missing or url == urls[-1]:
                raise _build_download_error(image, describe_download_error(error)) from error
        else:
            return


def iter_maven_urls(path: str) -> Iterator[str]:
    """Yield a file's URL in each of the default Maven repositories."""
    for repository in MavenContext().remote_repos.values():
        yield f"{repository}/{path}"


def create_http_client() -> httpx.Client:
    """Create an HTTP client for downloads.

    Like Shardlift's other connections, it uses the system trust store instead of the CA bundle of httpx.
    """
    return httpx.Client(
        follow_redirects=True, timeout=_READ_TIMEOUT_S, verify=create_client_tls_context(load_settings())
    )


def link_or_copy(source: Path, target: Path) -> None:
    """Hard-link the file to save space if no other user can modify it. Otherwise, copy it."""
    source_stat = source.lstat()
    if stat.S_ISREG(source_stat.st_mode) and source_stat.st_uid == os.geteuid() and not source_stat.st_mode & 0o022:
        with suppress(OSError):  # another file system
            os.link(source, target)
            return
    shutil.copyfile(source, target)


def find_cached_archive(image: Image, cache: Path) -> Path | None:
    """Look up an archive in a cache directory by digest, Maven path or file name. Return None if it is missing."""
    names = [image.sha256, f"{image.sha256}.zip", f"{image.sha256}.tar.gz"]
    if image.coordinates is not None:
        path = _build_maven_path(image.coordinates)
        names += [path, path.rpartition("/")[2]]
    return next((cache / name for name in names if (cache / name).is_file()), None)


def _build_maven_path(coordinates: str) -> str:
    group, artifact, version, packaging = coordinates.split(":")
    return f"{group.replace('.', '/')}/{artifact}/{version}/{artifact}-{version}.{packaging}"


def _download(image: Image, url: str, target: Path, progress: Progress | None) -> None:
    with create_http_client() as http:
        for attempt in range(1, _TRIES + 1):
            with http.stream("GET", url) as response:
                if response.status_code == HTTPStatus.TOO_MANY_REQUESTS and attempt < _TRIES:
                    retry_after = response.headers.get("retry-after", "")
                    time.sleep(min(int(retry_after) if retry_after.isdecimal() else 2**attempt, _PAUSE_MAX_S))
                    continue
                response.raise_for_status()
                total = int(response.headers.get("content-length", 0))
                with target.open("wb") as sink:
                    for block in response.iter_bytes():
                        sink.write(block)
                        if sink.tell() > _ARCHIVE_MAX_BYTES:
                            raise _build_download_error(image, f"{url} sent more than {_ARCHIVE_MAX_BYTES} bytes")
                        if progress is not None:
                            progress(response.num_bytes_downloaded, total)
                return


def describe_download_error(error: BaseException) -> str:
    """Return the error message for a failed download.

    An untrusted CA gets specific advice, because that failure is common behind corporate proxies.
    """
    if isinstance(error, httpx.HTTPStatusError):
        return f"{error.request.url} returned {error.response.status_code} {error.response.reason_phrase}"
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return (
                f"the server's certificate is signed by an untrusted CA ({cause.verify_message}). Add that CA to the "
                "system trust store, or set SHARDLIFT_TLS_CA_FILE to its file"
            )
        cause = cause.__cause__ or cause.__context__
    return str(error) or type(error).__name__


def _build_download_error(image: Image, cause: str) -> DriverError:
    return DriverError(
        f"Shardlift cannot download {image.reference}: {cause}",
        remedy="check the network and proxy settings, then pull again; or, without a network, "
        + advise("set SHARDLIFT_IMAGE_CACHE to a directory with the archive, or run `shardlift image add FILE`"),
    )
