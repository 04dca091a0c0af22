"""Run ShellCheck on the host agent. Its files share variables, so this checks the assembled programs."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence

from shardlift.hosts.agent import systemd
from shardlift.hosts.agent.node import assemble_script
from shardlift.hosts.compose import helper
from shardlift.hosts.local import local_host

# These files are older than the check. Never add one.
_EXEMPT = """arguments configuration files folder guard head kept kept_release main metadata moves next_start rehearsal
    sandbox settle spare unit"""
# The agent targets POSIX sh plus `local`, like dash. It passes single-quoted scripts to `sh -c` (SC2016).
_COMMAND = ("shellcheck", "--shell=dash", "--exclude=SC2016", "--format=json", "-")


def check_program(parts: Sequence[str]) -> Iterator[str]:
    """Yield each finding with its file and line."""
    origins = [(part, number + 1) for part in parts for number in range(assemble_script(part).count(b"\n") + 1)]
    result = subprocess.run(_COMMAND, input=assemble_script(*parts), stdout=subprocess.PIPE, check=False)
    for finding in json.loads(result.stdout):
        part, line = origins[finding["line"] - 1]
        if part not in _EXEMPT.split() or "parse" in finding["message"]:  # a syntax error hides all other findings
            yield f"src/shardlift/hosts/agent/shell/{part}.sh:{line}: SC{finding['code']} {finding['message']}"


if __name__ == "__main__":
    programs = systemd.PARTS.split(), local_host.PARTS, helper.PARTS
    try:
        findings = dict.fromkeys(finding for parts in programs for finding in check_program(parts))
    except FileNotFoundError:
        sys.exit("ShellCheck is not installed. Run as root: apt-get install shellcheck")
    sys.exit("\n".join(findings) or None)
