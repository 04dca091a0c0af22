"""Measure Shardlift's time and memory while many hosts stage a package and run a rehearsal over SSH.

The hosts are SSH servers in a separate process. They imitate the host agent, with the latency of real hosts.
"""

import argparse
import asyncio
import multiprocessing
import resource
import tempfile
import time
from multiprocessing.synchronize import Event
from pathlib import Path

import asyncssh

from shardlift.hosts.agent.systemd import HostAgent, compute_agent_digest
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.hosts.ssh.driver import SystemdMachineDriver
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import InstanceType, Node, SshAccess

_PORT = 8422
_UNIT = "opensearch.service"
_DURATIONS_S = {"stage": 4.0, "rehearse": 16.0}  # as on the hosts of `make test-hosts`
_INSTALLED = "kind\tdeb\npackage\topensearch\nversion\t2.19.4\nstate\tinstalled\n"
_RESPONSES = {
    "version": f"digest\t{compute_agent_digest()}\n",
    "installed": _INSTALLED,
    "inspect": f"{_INSTALLED}home\t/usr/share/opensearch\nconfig\t/etc/opensearch\njava_version\t21\nsource\tanswers\n",
    "changed-files": "total\t0\ntrust_store\tunchanged\n",
    "read": "cluster.name: books\n",
    "rehearse": "starts\tyes\n",
}


def get_host_address(number: int) -> str:
    return f"127.88.{number // 250}.{number % 250 + 1}"


async def handle_command(process: asyncssh.SSHServerProcess[str]) -> None:
    """Answer a call of the agent. Any other command, such as the search for missing programs, prints nothing."""
    verb = (process.command or "").partition("shardlift-host ")[2].partition(" ")[0]
    await asyncio.sleep(_DURATIONS_S.get(verb, 0))
    process.stdout.write(_RESPONSES.get(verb, ""))
    process.exit(0)


async def serve_hosts(count: int, directory: Path, ready: Event) -> None:
    key = asyncssh.read_private_key(directory / "key")
    for number in range(count):
        await asyncssh.listen(
            get_host_address(number), _PORT, server_host_keys=[key], process_factory=handle_command,
            authorized_client_keys=str(directory / "key.pub"),
        )  # fmt: skip
    ready.set()
    await asyncio.Event().wait()


def run_ssh_servers(count: int, directory: Path, ready: Event) -> None:
    asyncio.run(serve_hosts(count, directory, ready))


def write_ssh_files(directory: Path) -> Path:
    """Write a key pair, known_hosts and an SSH configuration file, and return the configuration file's path."""
    key = asyncssh.generate_private_key("ssh-ed25519")
    key.write_private_key(directory / "key")
    key.write_public_key(directory / "key.pub")
    (directory / "known_hosts").write_text(f"[127.88.*]:{_PORT} {key.export_public_key().decode()}")
    config = directory / "config"
    config.write_text(
        f"Host *\nPort {_PORT}\nIdentityFile {directory}/key\nUserKnownHostsFile {directory}/known_hosts\n"
    )
    return config


async def measure_preparation(count: int, directory: Path, config: Path) -> None:
    catalog = ImageCatalog(directory)
    image = catalog.find("opensearch:3.4.0")
    nodes = [
        Node(
            id=str(number), cluster_id="many", name=f"data-{number}", zone="", roles=("data",),
            instance_type=InstanceType.ESS, address=get_host_address(number), http_port=9200, transport_port=9300,
            image_id="opensearch:2.19.4",
        )
        for number in range(count)
    ]  # fmt: skip
    connections = SshHosts(SshAccess("ops"), config=str(config))
    agents = {node.address: HostAgent(connections.get_host(node.address)) for node in nodes}
    units = {node.name: _UNIT for node in nodes}
    hosts = SystemdMachineDriver(nodes, units, agents.__getitem__, catalog, ImageStore(directory))
    before = resource.getrusage(resource.RUSAGE_SELF)
    start_s = time.monotonic()
    await hosts.prepare_image(image)
    staged_s = time.monotonic() - start_s
    reports = await hosts.inspect_hosts(nodes, image)
    total_s = time.monotonic() - start_s
    assert all(report.rehearsal is not None and report.rehearsal.starts for report in reports.values())
    await connections.close()
    after = resource.getrusage(resource.RUSAGE_SELF)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    print(f"{count} hosts: staged after {staged_s:.0f} s, rehearsed after {total_s:.0f} s")
    print(f"Shardlift: {cpu_s:.1f} s of CPU, at most {after.ru_maxrss / 1024:.0f} MiB of memory")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=100)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        config = write_ssh_files(directory)
        ready = multiprocessing.Event()
        servers = multiprocessing.Process(target=run_ssh_servers, args=(args.hosts, directory, ready), daemon=True)
        servers.start()
        ready.wait(60)
        try:
            asyncio.run(measure_preparation(args.hosts, directory, config))
        finally:
            servers.terminate()
            servers.join()


if __name__ == "__main__":
    main()
