"""An installed host agent behind a wrapper that logs each call and injects failures.

Shardlift connects as USER, whom sudo allows to run only the agent. Tests administer the hosts as `ops`.
"""

from dataclasses import dataclass

from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import BooksCluster

USER = "opw"
INJECTED = "injected agent failure"
_AGENT, _REAL, _STATE = "/usr/local/sbin/shardlift-host", "/usr/local/sbin/real-agent", "/run/agent-wrapper"
# A call is named after its verb and arguments, without unit, keys and digests: `read:jvm.options`.
# Consecutive identical calls are logged once, because the number of polls varies.
_WRAPPER = f"""#!/bin/sh
(
    cd {_STATE} && flock 9 || exit
    name= calls= previous= mode= trigger=
    for word; do test ${{#word}} -ge 32 || test "${{word%.service}}" = opensearch || name=${{name:+$name:}}$word; done
    test ! -e previous || read -r previous <previous
    echo "$*" >previous
    test "$*" = "$previous" || printf '%s ' "$name" >>calls
    test -e fault || exit 0
    read -r mode trigger <fault
    read -r calls <calls
    if test -e failed; then
        test "$mode" = permanent && grep -qxF "$1" failed || exit 0
    else
        case " $calls" in *" $trigger") ;; *) exit 0 ;; esac
    fi
    echo "$1" >>failed
    printf 'shardlift-host: {INJECTED}\\nremedy: repair the host, then retry\\n' >&2
    exit 1
) 9<{_STATE} && exec {_REAL} "$@"
"""
_SETUP = f"""
set -e
sudo install -m 755 /dev/stdin {_AGENT}
sudo install -d -o ops {_STATE}
echo '{USER} ALL=(root) NOPASSWD: {_AGENT}' | sudo tee /etc/sudoers.d/{USER}
"""


@dataclass(frozen=True)
class InstalledAgent:
    """The wrapped host agent on all hosts of a cluster."""

    books: BooksCluster

    @property
    def adopt_command(self) -> tuple[str, ...]:
        """The command that adopts the cluster with the restricted account."""
        access = ("--user", UPGRADE_ACCOUNT[0], "--ca", str(self.books.ca), "--ssh", f"{USER}@")
        return "cluster", "adopt", "books", self.books.url, *access

    def install(self, program: str) -> None:
        """Install or update the agent. `program` is the output of `shardlift host agent`."""
        for host in self.books.hosts:
            self.books.rack.run(host, _SETUP, _WRAPPER.encode())
            self.books.rack.run(host, f"sudo install -m 755 /dev/stdin {_REAL}", program.encode())

    def reset(self, host: str) -> None:
        """Remove the fault and clear the log."""
        self.books.rack.run(host, f"rm -f {_STATE}/*")

    def inject(self, host: str, *calls: str, permanent: bool = True) -> None:
        """Clear the call log, and make the last call of the given sequence fail.

        If `permanent` is true, later calls with the same verb also fail.
        """
        mode = "permanent" if permanent else "once"
        self.books.rack.run(host, f"rm -f {_STATE}/* && echo {mode} {' '.join(calls)} >{_STATE}/fault")

    def repair(self, host: str) -> int:
        """Remove the injected fault and return the number of calls that failed because of it."""
        return int(self.books.rack.run(host, f"cd {_STATE} && rm -f fault && cat failed | wc -l"))

    def wait_for_cleanup(self, host: str) -> None:
        """Wait until the cleanup that follows a successful task has run, or a call has failed."""
        done = f"test -e {_STATE}/failed || test ! -e /var/lib/shardlift-host"
        self.books.rack.run(host, f"timeout 120 sh -c 'until {done}; do sleep 0.1; done'")

    def list_calls(self, host: str) -> list[str]:
        return self.books.rack.run(host, f"cat {_STATE}/calls || true").split()
