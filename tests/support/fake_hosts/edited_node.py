"""A local fake node with data and an edited configuration."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.driver_fakes import FakeLocalHost, create_readable_state_dir

KEY = "task-1"


@pytest.fixture
def host() -> Iterator[FakeLocalHost]:
    with create_readable_state_dir() as home:
        yield FakeLocalHost(home)


async def customize_node(host: FakeLocalHost) -> None:
    """Edit the node's configuration as an operator might, and add some data."""
    config = host.root / "config"
    (config / "jvm.options").write_text((config / "jvm.options").read_text().replace("9-:", "#9-:") + "-Dmine=1\n")
    (config / "jvm.options.d").mkdir()
    (config / "jvm.options.d" / "own.options").write_text("-Xlog:safepoint\n")
    (config / "opensearch.keystore").write_text("secret")
    for path, mode in (("jvm.options.d", 0o755), ("jvm.options.d/own.options", 0o644), ("opensearch.keystore", 0o644)):
        (config / path).chmod(mode)  # readable by the engine under any umask
    with (config / "opensearch.yml").open("a") as yml:
        yml.write("node.roles: [master]  # ours\ngateway.expected_nodes: 3\nindices.recovery.max_bytes_per_sec: 1mb\n")
    (host.root / "data" / "indices").write_text("rows")
