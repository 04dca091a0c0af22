"""A full comparison of two hosts, which verifies that a node is identical after a move to a new host."""

import re
from collections.abc import Collection

from tests.support.real_hosts.rack import Rack

# Paths that differ between any two hosts, or that programs write at run time. The data and log directories themselves
# are still compared.
_HOST_SPECIFIC_PATHS = (
    *("/proc", "/sys", "/dev", "/run", "/tmp", "/srv", "/home", "/root", "/var/tmp", "/var/cache", "/var/log/*.log"),
    *("/var/log/apt", "/var/log/journal", "/var/log/*tmp", "/var/log/lastlog", "/var/log/faillog", "/var/lib/apt"),
    *("/var/lib/dpkg", "/var/lib/systemd", "/var/lib/sudo", "/var/lib/dbus", "/etc/hostname", "/etc/machine-id"),
    *("/etc/ssh/ssh_host_*", "/etc/*-", "/etc/shadow", "/var/l??/*search/*", "/data/*/*"),
)  # fmt: skip
_INVENTORY_SCRIPT = r"""
sudo find / -xdev \( PRUNED \) -prune -o -printf '%p\t%y %u:%g %m %l\n'
sudo find / -xdev \( PRUNED \) -prune -o -type f -exec md5sum {} + | sed -E 's/^([^ ]*)  (.*)/content of \2\t\1/'
printf 'held\t%s\n' "$(apt-mark showhold | xargs)"
printf 'enabled\t%s\n' "$(systemctl is-enabled ENGINE)"
printf 'account\t%s\n' "$(id ENGINE)"
sudo sed 's/   */\t/' /proc/$(systemctl show -p MainPID --value ENGINE)/limits
""".replace("PRUNED", " -o ".join(f"-path '{path}'" for path in _HOST_SPECIFIC_PATHS))
# The only settings that may differ.
_HOST_SPECIFIC_SETTINGS = re.compile(
    r"(network\.host|node\.name|node\.attr\.rack|discovery\.seed_hosts|cluster\.initial_\w+"
    r"|cluster\.routing\.allocation\.awareness\.force\.rack\.values):"
)


def collect_host_inventory(rack: Rack, host: str, engine: str = "opensearch") -> dict[str, str]:
    """Return the owner, mode and digest of each file on the host, and the engine's package and service state."""
    lines = rack.run(host, _INVENTORY_SCRIPT.replace("ENGINE", engine)).splitlines()
    inventory = dict(line.split("\t", 1) for line in lines)
    settings = rack.run(host, f"sudo cat /etc/{engine}/{engine}.yml").splitlines()
    inventory[f"content of /etc/{engine}/{engine}.yml"] = "\n".join(
        line for line in settings if not _HOST_SPECIFIC_SETTINGS.match(line)
    )
    return inventory


def assert_hosts_match(old: dict[str, str], new: dict[str, str], *, own: Collection[str]) -> None:
    """Assert that two hosts differ only in the contents of `own`, their certificate and key files."""
    different = {name: (old.get(name), new.get(name)) for name in old | new if old.get(name) != new.get(name)}
    assert different.keys() == {f"content of {path}" for path in own}, "\n".join(map(str, different.items()))
