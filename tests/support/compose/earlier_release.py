"""A Compose project that an earlier release has upgraded, and that still has its rollback data."""

from pathlib import Path

from tests.support.compose.examples import FAKE_NEW
from tests.support.compose.projects import NAME, SampleProject
from tests.support.real_hosts.earlier_releases import EarlierRelease

RECORDINGS = Path(__file__).parents[2] / "data" / "compose"
"""The directory in which `tools/make_old_compose_project.py COMMIT` creates `COMMIT.tar.xz`."""


def upgrade_with_earlier_release(project: SampleProject, commit: str) -> None:
    """Adopt and upgrade a running project with the fake engine. Then create the index `newer`."""
    earlier = EarlierRelease(commit, project.home)
    earlier.run("cluster", "adopt", NAME, "--compose", str(project.directory))
    earlier.run("upgrade", NAME, "--to", FAKE_NEW, "--downtime", "--no-rehearse", "--watch")
    project.request("PUT", "/newer", {"settings": {"number_of_replicas": 0}}).raise_for_status()
