"""A broken node with the engine of `replay_engine.py` on a real host, whose recovery steps can be interrupted."""

import asyncio
import shlex
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from shardlift.config.settings import load_settings
from shardlift.diagnosis.examination import Examination
from shardlift.diagnosis.upgrade_steps import DiagnosisScope
from shardlift.model import SshAccess
from tests.support.diagnosis.replay_releases import build_replay_releases
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.fake_release import PLUGIN

HOST = "h1"
SECRETS = {"bootstrap.password": "Hidden-horse-3", "s3.client.default.secret_key": "two words"}

_FUNCTIONS = f"""
home=/usr/share/$engine data=/var/lib/$engine yml=/etc/$engine/$engine.yml
replace() {{ SYSTEMD_OFFLINE=1 dpkg --force-confold -i $releases/${{engine}}_$1_amd64.deb; }}
add_plugin() {{ python3 -m zipfile -e $releases/{PLUGIN}-$1.zip $home/plugins/{PLUGIN}; }}
add_secret() {{ printf %s "$2" | $home/bin/$engine-keystore add-file $1 /dev/stdin; }}
configure() {{
    mkdir -p /etc/$engine
    test $engine = opensearch && security="plugins.security.disabled: true" || security="xpack.security.enabled: false"
    printf '%s\\n' "discovery.type: single-node" "path.data: $data" "$security" >$yml
}}
populate() {{
    cp -rT $releases/$1/data $data; chown -R $engine: $data
    $home/bin/$engine-keystore create
    {"; ".join(shlex.join(("add_secret", *secret)) for secret in SECRETS.items())}
    chgrp $engine /etc/$engine/$engine.keystore
    systemctl enable $engine
}}
create() {{ configure; replace $1; populate ${{2-$1}}; }}
"""
# The hosts cannot reach the vendor, so curl copies a plugin from the repository. tar logs each complete data copy.
_PREPARE = """
echo "deb [trusted=yes] file:$releases ./" >/etc/apt/sources.list.d/local.list
sed -i "s,/srv/share/rpm,$releases," /etc/yum.repos.d/local.repo
mkdir -p /etc/rpm; echo "%_install_script_path $PATH" >/etc/rpm/macros.path
echo "DPkg::Path \\"$PATH\\";" >/etc/apt/apt.conf.d/path
install /dev/stdin /usr/local/bin/curl <<END
#!/bin/sh
for word; do file=\\$url url=\\$word; done
cp $releases/\\${url##*/} \\$file
END
install -m 666 /dev/null /var/log/data-copies
install /dev/stdin /usr/local/bin/tar <<'END'
#!/bin/sh -e
/bin/tar "$@"
case $(readlink /proc/$$/fd/1) in /var/backups/*/data-*) echo >>/var/log/data-copies ;; esac
END
"""
_SETTLE = """
systemctl is-system-running --wait || true
while systemctl is-active $engine && ! grep ':23F0 [0-9A-F:]* 0A' /proc/net/tcp; do sleep 0.1; done
"""
# A diagnosis compares file times with the time of the last start, which is in whole seconds.
_AWAIT_NEXT_SECOND = "SECONDS=0; while test $SECONDS = 0; do sleep 0.05; done"
_INTERRUPT = """
install -d -m 777 /run/fault
install /dev/stdin /usr/local/sbin/{program} <<'END'
#!/bin/bash
real=$(PATH=/usr/local/bin:/usr/sbin:/usr/bin command -v {program}) pattern={pattern}
[[ $* =~ $pattern ]] && mkdir /run/fault/reached 2>/dev/null || exec $real "$@"
{effect}
{ending}
END
printf %s {line} >/run/fault/step
systemd-run --quiet --wait --pipe --collect --unit step sh /run/fault/step </dev/null 2>&1 &
while kill -0 $! 2>/dev/null && test ! -e /run/fault/kill; do sleep 0.05; done
test ! -e /run/fault/kill || echo 1 >/sys/fs/cgroup/system.slice/step.service/cgroup.kill
! wait $! || {{ echo "the step has succeeded"; exit 1; }}
/bin/rm -r /usr/local/sbin/{program} /run/fault/reached /run/fault
"""
# Copies of configuration files are omitted, because their names have the stamp of a diagnosis.
_DESCRIBE = """
test ! -e /opt/$engine || home=$(readlink -f /opt/$engine)
find $data /etc/$engine $home ! -name '*.keystore.2*' ! -name '*.initial_md5sum' \\
    -printf '%p %u:%g %m\\n' -type f -exec md5sum {} +
grep -ao '{.*' /etc/$engine/$engine.keystore
dpkg-query -W -f '${Version} ${Status}\\n' $engine || rpm -q $engine || true
systemctl show -p ActiveState,UnitFileState,DropInPaths $engine
find /var/cache /etc/$engine -maxdepth 1 -name '*.installing' -o -name '*.keystore.*[0-9]'
for marker in /var/backups/*/complete; do
    test ! -e $marker || tar -xf ${marker%/*}/data-1.tar --to-command 'echo saved $TAR_FILENAME $(md5sum)'
done
echo "data copies: $(wc -l </var/log/data-copies)"
"""


@dataclass(frozen=True)
class Fault:
    """The failure of the first call of `program` whose arguments match `pattern`.

    `effect` is a script for the part of its work that it still does, and can call `$real "$@"`. Then the program exits
    with an error or, if `kills` is true, all processes of the step get SIGKILL.
    """

    program: str
    pattern: str
    effect: str = ""
    kills: bool = False


class ReplayNode:
    def __init__(self, rack, directory, breakage):
        self.rack = rack
        self.breakage = breakage
        self._disk = directory / "broken-disk"
        self._settings = load_settings(home=directory, ssh_config=str(rack.home / "ssh_config"))
        self._preamble = f"engine={breakage.engine} releases={build_replay_releases(breakage.kind)}{_FUNCTIONS}"
        self._diagnoses = 0
        BooksCluster(rack, directory, hosts=(HOST,)).boot(saved=False)
        self.run(_PREPARE + breakage.script)
        rack.save_disk(HOST, self._disk)
        self.reset()

    def reset(self):
        """Boot the host from its disk before the recovery, and wait until the node's start has failed."""
        self.rack.reset_disk(HOST, self._disk)
        self.rack.boot(HOST)
        self.run(_SETTLE + _AWAIT_NEXT_SECOND)

    def run(self, script):
        return self._run_line(self._build_line(script))

    def diagnose(self, user="ops"):
        self._diagnoses += 1  # two diagnoses can start in the same second
        stamp = f"{datetime.now(UTC) + timedelta(seconds=self._diagnoses):%Y%m%d-%H%M%S}"
        scope = DiagnosisScope(["--ssh", f"{user}@{HOST}"], ["--ssh", f"{user}@"])
        examination = Examination(SshAccess(user), scope, stamp, (), self._settings)
        return asyncio.run(examination.diagnose_units([(HOST, None)]))

    def follow(self, steps):
        """Run the steps in one SSH session, which is faster, and stop at the first failure."""
        lines = ["true"]
        for step in list_host_steps(steps):
            print("  ", step.text)
            lines += step.commands
            if not step.commands:
                scripts = [script for text, script in self.breakage.manual_steps.items() if step.text.startswith(text)]
                assert scripts, f"unexpected manual step: {step.text}"
                lines += map(self._build_line, scripts)
        self._run_line(" && ".join(lines))

    def interrupt(self, step, fault):
        print("  ", step.text, "fails:", fault)
        ending = ": >/run/fault/kill; sleep infinity" if fault.kills else "exit 1"
        quoted = {"pattern": shlex.quote(fault.pattern), "line": shlex.quote(*step.commands)}
        self.run(_INTERRUPT.format(program=fault.program, effect=fault.effect, ending=ending, **quoted))

    def recover(self):
        """Diagnose the node and follow the steps. An unknown way out takes a second diagnosis."""
        diagnosis = self.diagnose()
        (result,) = diagnosis.nodes
        print(*get_outcome(diagnosis), [cause.description for cause in result.causes], *result.node.gaps)
        self.follow(diagnosis.steps)
        if result.decision.way_out == self.breakage.outcome[0] == "unknown":
            self.follow(self.diagnose().steps)
        return diagnosis

    def describe(self):
        """Return the files, secure settings, package state, unit state and data backups, as a set of lines."""
        return set(self.run(f"{{ {_SETTLE} }} >/dev/null{_DESCRIBE}").splitlines())

    def _build_line(self, script):
        return shlex.join(("sudo", "bash", "-ec", self._preamble + script))

    def _run_line(self, line):
        """Run a command, and confirm the prompt of dnf."""
        result = self.rack.run_ssh(HOST, line, input="y\n", capture_output=True, text=True)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


def list_host_steps(steps):
    return [step for step in steps if step.host]


def split_steps(steps, text):
    """Return the steps before the first one whose text starts with `text`, and that step."""
    position = [step.text.startswith(text) for step in steps].index(True)
    return steps[:position], steps[position]


def get_outcome(diagnosis):
    decision = diagnosis.nodes[0].decision
    return decision.way_out, decision.target and str(decision.target.version)


def assert_secrets(state):
    for name, value in SECRETS.items():
        assert any(f'"{name}": "{value}"' in line for line in state), name
