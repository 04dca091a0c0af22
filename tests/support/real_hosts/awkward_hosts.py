"""Hosts with a single fake node, on which a plain `apt-get install` or `dnf install` would go wrong."""

import shlex
import subprocess
from dataclasses import dataclass
from enum import Enum

from shardlift.messages.scripts import format_script
from tests.support.real_hosts.early_packages import VERSIONS, build_early_packages
from tests.support.real_hosts.fake_release import BUNDLED_PLUGIN, PLUGIN
from tests.support.real_hosts.packages import build_fake_releases
from tests.support.real_hosts.rack import Rack

SETTINGS = "---\ncluster.name: books\npath.data: /var/lib/opensearch\n"  # none for the security plugin
# With this file name, the package adds the demo admin certificate.
SECURED_SETTINGS = f"{SETTINGS}plugins.security.ssl.http.pemcert_filepath: esnode.pem\n"

_INSTALL = {
    "deb": r"""
printf 'deb [trusted=yes] file:%s ./\n' $repositories >/etc/apt/sources.list.d/local.list
dpkg -i $(find $repositories -name "opensearch_${version}_*.deb")
apt-mark hold opensearch
""",
    "rpm": r"""
for path in $repositories; do
    printf '[%s]\nname=local\nbaseurl=file://%s\ngpgcheck=0\n' ${path##*/} $path
done >/etc/yum.repos.d/local.repo
rpm -i $(find $repositories -name opensearch-$version.rpm)
mkdir -p /etc/dnf/plugins
printf "%s-0:$version-1.*\n" opensearch opensearch-dashboards >/etc/dnf/plugins/versionlock.list
echo excludepkgs=opensearch >>/etc/dnf/dnf.conf
""",
}
_CUSTOMIZE = rf"""
cd /etc/opensearch
printf %s "$settings" >opensearch.yml
sed -i -e 's/^-Xm\(.\).*/-Xm\1300m/' -e '$a -Dbooks.mark=own' jvm.options
rm -r /usr/share/opensearch/plugins/{BUNDLED_PLUGIN}
sed '/^ExecStart=/i ExecStartPre=+/bin/sh -c "echo >>/srv/starts"' /usr/lib/systemd/system/opensearch.service \
    >/etc/systemd/system/opensearch.service
systemctl enable -q --now opensearch
: >/srv/starts

# A stand-in for the vendor's download site.
printf '#!/bin/sh\ncat %s/${{5##*/}} >$4\n' ${{repositories%% *}} >/usr/local/bin/curl
chmod +x /usr/local/bin/curl
echo 'Defaults umask=077' >/etc/sudoers.d/umask
"""
_ADD_PLUGIN = rf"""
mkdir /usr/share/opensearch/plugins/{PLUGIN} && cd /usr/share/opensearch/plugins/{PLUGIN}
printf 'name={PLUGIN}\nversion=%s.0\nopensearch.version=%s\n' $version $version >plugin-descriptor.properties
touch {PLUGIN}-$version.jar
"""
# This replaces a program until a package script calls it. The script's parent process is the package manager.
_FAULT = """\
#!/bin/sh
test "$*" = "{arguments}" && grep -qE 'dpkg|rpm-tmp' /proc/$PPID/cmdline || exec $0.real "$@"
mv $0.real $0
! {kills} || kill -KILL $(ps -o ppid= $PPID) $PPID
exit 1
"""


class PackageFault(Enum):
    """A failure of the next installation: the package script's command that triggers it, and whether it is a kill."""

    KILLED_BEFORE_UNPACKING = "getent group opensearch", True  # leaves a deb half-installed
    KILLED_AFTER_UNPACKING = "systemd-tmpfiles --create opensearch.conf", True  # leaves both versions of an rpm
    FAILED_SCRIPT = "systemd-tmpfiles --create opensearch.conf", False  # leaves a deb half-configured


@dataclass(frozen=True)
class AwkwardHost:
    """A host that has `version` installed from a package of the type `kind`."""

    rack: Rack
    name: str
    kind: str
    version: str
    settings: str = SETTINGS

    def create(self, *, adds_plugin: bool = True) -> None:
        """Boot the host with a new disk, and start its node."""
        directories = [build_fake_releases(), *([build_early_packages()] if self.version in VERSIONS else [])]
        repositories = " ".join(f"/srv/share/{directory.name}" for directory in directories)
        self.rack.join(self.name)
        self.rack.reset_disk(self.name)
        self.rack.boot(self.name)
        variables = f"version={self.version} repositories='{repositories}' settings='{self.settings}'"
        self.run(variables + _INSTALL[self.kind] + _ADD_PLUGIN * adds_plugin + _CUSTOMIZE)

    def run(self, script: str) -> str:
        """Run a script as root."""
        return self.rack.run(self.name, f"sudo sh -ec {shlex.quote(script)}")

    def paste(self, command: str) -> bool:
        """Run a command as the terminal displays it, confirm dnf's prompts, and return whether it succeeded."""
        script = "\n".join(format_script(command, 80))
        result = self.rack.run_ssh(
            self.name, script, input=b"y\n" * 9, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        print(f"{self.name}: exit code {result.returncode}\n{result.stdout.decode()}")
        return result.returncode == 0

    def inject(self, fault: PackageFault) -> None:
        trigger, kills = fault.value
        program, _, arguments = trigger.partition(" ")
        script = shlex.quote(_FAULT.format(arguments=arguments, kills=str(kills).lower()))
        self.run(f"cd /usr/bin; mv {program} {program}.real; printf %s {script} >{program}; chmod 755 {program}")
