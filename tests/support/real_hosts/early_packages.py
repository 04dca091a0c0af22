"""Packages of OpenSearch 1 and early 2 with the fake engine. Their owners and configuration files differ from 2.19."""

from pathlib import Path

from tests.support.real_hosts import fake_release, packages
from tests.support.real_hosts.base import build_dir_once, hash_source_files

VERSIONS = ("1.3.20", "2.11.1", "2.13.0")
SECURITY_FILES = ("internal_users.yml", "roles.yml", "tenants.yml")


def build_early_packages() -> Path:
    """Return a repository for both apt and dnf."""
    return build_dir_once(
        packages.get_share_dir() / f"early-{hash_source_files(Path(__file__), *fake_release.SOURCES)}",
        _build_repository,
    )


def _build_repository(directory: Path) -> None:
    references = [f"opensearch:{version}" for version in VERSIONS]
    packages._build_apt_repository(directory, references, _unpack_release)
    packages._build_dnf_repository(directory, references, _unpack_release)


def _unpack_release(reference: str, root: Path) -> Path:
    """Unpack the fake release and add the security plugin's configuration.

    OpenSearch 1 keeps that configuration in the plugin's own directory.
    """
    engine, version = fake_release.write_fake_release(reference, root), reference.partition(":")[2]
    directory = engine / "plugins/opensearch-security" / ("securityconfig" if version.startswith("1.") else "config")
    directory.mkdir()
    for name in SECURITY_FILES:
        (directory / name).write_text(f"# default of {version}\n")
    return engine
