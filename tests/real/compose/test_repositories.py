"""Test that an upgrade does not recreate a container that has snapshots in its own file system."""

from tests.support.compose.examples import write_fake_node
from tests.support.compose.projects import SampleProject
from tests.support.compose.refusals import UPGRADE, assert_command_refused


def test_snapshot_inside_the_container_blocks_the_upgrade(project: SampleProject) -> None:
    write_fake_node(project)
    project.start_services()
    project.run_compose("exec", "-T", "search", "sh", "-c", "mkdir /tmp/backups && touch /tmp/backups/snap-a.dat")
    project.adopt()
    assert_command_refused(project, "a snapshot repository is inside the container", *UPGRADE, "--no-snapshot")
