"""The programs required on a host in addition to a shell and coreutils, and the operations that need them."""

from collections.abc import Collection
from dataclasses import dataclass
from enum import Flag, auto

from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise


class Purpose(Flag):
    """A kind of host operation that requires certain programs.

    BASIC applies to every task. When a node moves, MOVE_OUT applies to its old host and MOVE_IN to its new host.
    """

    BASIC = auto()
    BACKUP = auto()
    INSTALL = auto()
    ROLLBACK = auto()
    REHEARSAL = auto()
    SCRIPT = auto()
    MOVE_OUT = auto()
    MOVE_IN = auto()


@dataclass(frozen=True, slots=True)
class Program:
    """A required program and the packages that provide it. `kind` optionally limits it to one installation type."""

    purposes: Purpose
    apt_package: str
    dnf_package: str
    kind: str = ""


_UNPACK = Purpose.INSTALL | Purpose.REHEARSAL
_MOVE = Purpose.MOVE_OUT | Purpose.MOVE_IN
PROGRAMS = {
    "apt-cache": Program(_UNPACK, "apt", "apt", "deb"),
    "apt-get": Program(_UNPACK, "apt", "apt", "deb"),
    "apt-mark": Program(Purpose.INSTALL, "apt", "apt", "deb"),
    "awk": Program(Purpose.BASIC, "gawk", "gawk"),
    "bash": Program(Purpose.REHEARSAL, "bash", "bash"),
    "cmp": Program(Purpose.INSTALL | Purpose.ROLLBACK, "diffutils", "diffutils"),
    "cpio": Program(_UNPACK, "cpio", "cpio", "rpm"),
    "dpkg": Program(Purpose.INSTALL, "dpkg", "dpkg", "deb"),
    "dpkg-deb": Program(_UNPACK, "dpkg", "dpkg", "deb"),
    "dpkg-query": Program(Purpose.BASIC, "dpkg", "dpkg", "deb"),
    "find": Program(Purpose.BASIC, "findutils", "findutils"),
    "findmnt": Program(_MOVE, "util-linux", "util-linux"),
    "flock": Program(Purpose.ROLLBACK | Purpose.REHEARSAL | Purpose.SCRIPT, "util-linux", "util-linux"),
    "getent": Program(_MOVE, "libc-bin", "glibc-common"),
    "grep": Program(Purpose.BASIC, "grep", "grep"),
    "groupadd": Program(Purpose.MOVE_IN, "passwd", "shadow-utils"),
    "gzip": Program(_UNPACK, "gzip", "gzip", "archive"),
    "ip": Program(Purpose.REHEARSAL | Purpose.MOVE_IN, "iproute2", "iproute"),
    "mount": Program(Purpose.INSTALL, "mount", "util-linux"),
    "mountpoint": Program(Purpose.MOVE_IN, "util-linux", "util-linux"),
    "nsenter": Program(Purpose.REHEARSAL, "util-linux", "util-linux"),
    "openssl": Program(Purpose.REHEARSAL, "openssl", "openssl"),
    "rpm": Program(Purpose.BASIC, "rpm", "rpm", "rpm"),
    "rpm2cpio": Program(_UNPACK, "rpm2cpio", "rpm", "rpm"),
    "sed": Program(Purpose.BASIC, "sed", "sed"),
    "setpriv": Program(Purpose.BASIC, "util-linux", "util-linux"),
    "setsid": Program(Purpose.SCRIPT, "util-linux", "util-linux"),
    "ss": Program(Purpose.REHEARSAL, "iproute2", "iproute"),
    "systemctl": Program(Purpose.BASIC, "systemd", "systemd"),
    "systemd-run": Program(Purpose.INSTALL, "systemd", "systemd"),
    "tar": Program(_UNPACK | _MOVE | Purpose.BACKUP | Purpose.ROLLBACK, "tar", "tar"),
    "unshare": Program(Purpose.INSTALL, "util-linux", "util-linux"),
    "useradd": Program(Purpose.MOVE_IN, "passwd", "shadow-utils"),
    "usermod": Program(Purpose.MOVE_IN, "passwd", "shadow-utils"),
    "xargs": Program(Purpose.BASIC, "findutils", "findutils"),
}
PACKAGE_MANAGERS = ("apt-get", "dnf", "yum")


@dataclass(frozen=True, slots=True)
class MissingPrograms:
    """The required programs missing from a host. `package_manager` is empty if it has none of PACKAGE_MANAGERS."""

    names: tuple[str, ...] = ()
    package_manager: str = ""

    @classmethod
    def from_missing_names(cls, absent: Collection[str], kind: str) -> MissingPrograms:
        """Create an instance from the names of the programs that a host lacks.

        Programs that the installation type (`kind`) does not need are ignored.
        """
        names = tuple(name for name, program in PROGRAMS.items() if name in absent and program.kind in {"", kind})
        return cls(names, next((name for name in PACKAGE_MANAGERS if name not in absent), ""))

    def select(self, purposes: Purpose) -> tuple[str, ...]:
        """Return the missing programs that the given operations require."""
        return tuple(name for name in self.names if PROGRAMS[name].purposes & (purposes | Purpose.BASIC))

    def advise_installation(self, names: Collection[str]) -> str:
        """Return instructions for installing the given programs."""
        if not self.package_manager:
            return f"install {', '.join(names)} with the host's package manager"
        is_apt = self.package_manager == "apt-get"
        packages = sorted({PROGRAMS[name].apt_package if is_apt else PROGRAMS[name].dnf_package for name in names})
        install = command("sudo {} install", self.package_manager)
        return advise("run on the host: `{} {}`", install, " ".join(packages))
