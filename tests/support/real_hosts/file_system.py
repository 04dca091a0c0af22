"""Snapshots of a host's entire file system, for comparison before and after an operation."""

from collections.abc import Iterable
from fnmatch import fnmatchcase

from tests.support.real_hosts.rack import Rack

Files = dict[str, str]

# The scan crosses mount points, except for the kernel's file systems and the read-only share. /etc/hostname is as old
# as the host's disk, so a file with an earlier ctime is unchanged from the base system and needs no digest.
_RECORD = r"""
set -e
scan() {
    sudo find / -ignore_readdir_race -regextype egrep -regex '/(proc|sys|dev|run|srv/share|var/log/journal)' -prune \
        -o "$@"
}
scan -printf '%p\t%y %u:%g %m %l\n'
scan -type f -cnewer /etc/hostname -exec md5sum {} + | sed -E 's/^([^ ]*)  (.*)/\2\t\1/'
dpkg-query -W -f 'deb ${Package}\t${Status} ${Version}\n'
! command -v rpm >/dev/null || sudo rpm -qa --qf 'rpm %{NAME}\t%{VERSION}\n'
systemctl list-units --plain --no-legend --state=active --type=service,timer,socket |
    awk '$1 !~ /^user/ { print "active " $1 "\tyes" }'
systemctl list-unit-files --no-legend --state=enabled,masked | awk '{ print "unit " $1 "\t" $2 }'
grep -r . /proc/sys/vm/max_map_count /proc/sys/vm/swappiness | sed 's/:/\t/'
findmnt -rn -o TARGET,FSROOT | grep -v ^/run | sed 's/ /\t/; s/^/mount /'
"""
# Paths that change whenever a user logs in, a service or JVM starts, or a package manager runs. The package databases
# are compared by their entries instead.
_SYSTEM_ACTIVITY = (
    *("/var/log/*", "/var/cache/*", "*/tmp/systemd-private-*", "/tmp/hsperfdata_*"),
    *("/var/lib/apt/*", "/var/lib/dpkg/*", "/var/lib/dnf*", "/var/lib/rpm*", "/root/.rpmdb*"),
)


def record_files(rack: Rack, host: str) -> Files:
    """Return the type, owner, mode, link target and digest of each path.

    Further entries have the packages with their holds, the active and enabled units, kernel settings and mounts.
    """
    files: Files = {}
    for line in rack.run(host, _RECORD).splitlines():
        path, facts = line.split("\t")
        files[path] = files.get(path, "") + facts
    return files


def list_differences(before: Files, after: Files, allowed: Iterable[str] = ()) -> list[str]:
    """Return a line for each changed path that matches none of the allowed patterns."""
    patterns = (*_SYSTEM_ACTIVITY, *allowed)
    return [
        f"{path}: {before.get(path)} -> {after.get(path)}"
        for path in sorted(before | after)
        if before.get(path) != after.get(path) and not any(fnmatchcase(path, pattern) for pattern in patterns)
    ]
