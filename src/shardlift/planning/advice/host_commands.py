"""The builder of the printed commands that install a release on a host, and start its node.

Manual upgrades, runbooks, manual rejections and diagnoses all use it. Each sequence of commands can be repeated after
an interruption. `tests/real/hosts/test_installation_contract.py` compares their results with those of the host agent.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import astuple, dataclass

from shardlift.messages.quoting import command
from shardlift.messages.scripts import build_script, comment
from shardlift.model import EngineKind, Image, ObservedNode
from shardlift.model.observation import ServiceLocation
from shardlift.releases.built_in_plugins import is_built_in_plugin

DEMO_GUARD = "plugins.security.shardlift: true"
FIRST_MAJOR_WITH_JAVA_AGENT = 3
# The vendors' official plugins, which have one file per release.
_PLUGIN = re.compile(r"(analysis|discovery|ingest|mapper|repository|store)-[a-z0-9-]+")
_PLUGIN_URLS = {
    EngineKind.ELASTICSEARCH: "https://artifacts.elastic.co/downloads/elasticsearch-plugins/{0}/{0}-{1}.zip",
    EngineKind.OPENSEARCH: "https://artifacts.opensearch.org/releases/plugins/{0}/{1}/{0}-{1}.zip",
}
_WITH_DEFAULTS = "with_defaults "
_AGENT_OPTIONS = (
    "21-:-javaagent:agent/opensearch-agent.jar",
    "21-:--add-opens=java.base/java.nio=$modules",
)
_SECURITY_MANAGER_OPTIONS = ("18-:-Djava.security.manager=allow",)


def is_official_plugin(name: str) -> bool:
    return _PLUGIN.fullmatch(name) is not None


@dataclass(frozen=True, slots=True)
class EngineService(ServiceLocation):
    """The commands for a node's systemd unit."""

    engine: EngineKind

    @classmethod
    def from_node(cls, node: ObservedNode) -> EngineService:
        """Return the service that the node's host has reported, or else that of the vendor's package."""
        engine = str(node.engine)
        defaults = f"{engine}.service", engine, f"/usr/share/{engine}", f"/etc/{engine}"
        unit, user, home, config = astuple(node.service) if node.service else defaults
        return cls(unit, user, home, config, node.engine)

    def build_script(self, commands: Iterable[str]) -> str:
        """Build a script for root, with the shell functions that the commands call.

        The engine's user can replace its files with links, so root leaves them to that user. `as_engine` runs a command
        as that user, and `as_editor` does so if that user can write to the configuration directory.
        """
        lines = list(commands)
        if any(_WITH_DEFAULTS in line for line in lines):
            lines[:0] = self._iter_defaults_function()
        if any("as_editor " in line for line in lines):
            lines[:0] = (
                command("editor() {{ as_engine test -w {} && echo {} || echo root; }}", self.config, self.user),
                'as_editor() { runuser -u "$(editor)" -- "$@"; }',
            )
        if any("as_engine " in line for line in lines):
            lines[:0] = (command('as_engine() {{ runuser -u {} -- "$@"; }}', self.user), "cd /")
        return build_script(lines, sudo=True)

    def iter_engine_check(self, *, is_assumed: bool) -> Iterator[str]:
        """Yield commands that fail if another unit runs from the home directory, or the node has other files."""
        yield comment("Only this unit may run from the files that change.")
        yield command("for jvm in $(grep -lszx -- {} /proc/[0-9]*/cmdline); do", f"-D[a-z]*.path.home={self.home}")
        yield 'unit=$(grep -som 1 "[^/]*[.]service$" ${jvm%/*}/cgroup) || continue'
        yield "[[ $unit != *-analyzer.service ]] || continue"
        yield command('test "$unit" = {} || fail "$unit also runs this engine"', self.unit)
        if is_assumed:
            yield command(
                'grep -qz -- {} $jvm || fail "the node has another configuration directory"',
                f"path.conf={self.config}/*$",
            )
        yield "done"

    def iter_start_guard(self) -> Iterator[str]:
        """Yield commands that keep the node down until the script ends. A mask has no effect on a unit in /etc."""
        yield comment("Prevent the package from starting the node.")
        yield command("guard={}", self._guard_file)
        yield 'unguard() { rm -f "$guard"; systemctl daemon-reload; }'
        yield "trap unguard EXIT"
        yield 'mkdir -p "${guard%/*}"'
        yield r'printf "[Unit]\nConditionPathExists=!/\n" >"$guard"'
        yield "systemctl daemon-reload"

    def iter_start(self) -> Iterator[str]:
        yield comment("An installation keeps the node down with this file.")
        yield command("rm -f {}", self._guard_file)
        yield "systemctl daemon-reload"
        yield command("systemctl start {}", self.unit)

    def _iter_defaults_function(self) -> Iterator[str]:
        """Yield a function that runs a command while each variable in the settings has a default, as the agent does."""
        yield comment("The tools of the engine fail on a variable that only its unit sets.")
        yield command("settings={}", f"{self.config}/{self.engine}.yml")
        yield 'has_variable() { as_editor grep -qs "^[^#]*[$]{" "$settings"; }'
        yield 'edit_variables() { as_editor sed -E -i --follow-symlinks "$1" "$settings"; }'
        yield r'add_defaults() { edit_variables "s/([$][{][^{}:]+)[}]/\1:shardlift-unset}/g"; }'
        yield 'remove_defaults() { edit_variables "s/:shardlift-unset[}]/}/g"; }'
        yield 'try() { add_defaults; code=0; "$@" || code=$?; remove_defaults; return $code; }'
        yield 'with_defaults() { if has_variable; then try "$@"; else "$@"; fi; }'

    @property
    def _guard_file(self) -> str:
        return f"/run/systemd/system/{self.unit}.d/installing.conf"


@dataclass(frozen=True, slots=True)
class PackageInstallation:
    """The installation of a release from the vendor's deb or rpm package.

    The flags that start with `may` can be turned off if the host has been examined, which shortens the commands.
    A directory in /var/cache exists until the installation is complete. `interrupted_directory` is the name of such a
    directory from an interrupted installation, possibly of a different release.
    """

    service: EngineService
    kind: str
    package: str
    image: Image
    is_downgrade: bool = False
    may_lack_security_settings: bool = True
    may_lack_bundled_plugins: bool = True
    may_engine_own_home: bool = True
    may_use_demo_file_names: bool = True
    may_have_variables: bool = True
    interrupted_directory: str = ""

    def get_plugin_file(self, name: str) -> str:
        return f"/var/cache/{name}-{self.image.version}.zip"

    def list_downloaded_plugins(self, names: Iterable[str]) -> list[str]:
        """Return the plugins that have not become a part of the release."""
        return [name for name in names if not is_built_in_plugin(name, self.image)]

    def build_plugin_download(self, name: str) -> str:
        """Build the command that downloads one of the vendor's official plugins."""
        url = _PLUGIN_URLS[self.image.engine].format(name, self.image.version)
        return command("curl --fail --location --output {} {}", self.get_plugin_file(name), url)

    def iter_jdk_link_check(self) -> Iterator[str]:
        """Yield commands that fail if the operator has replaced the package's JDK directory with a link."""
        yield comment("The package would overwrite the target of a linked JDK.")
        yield command("jdk={}", f"{self.service.home}/jdk")
        yield 'for link in "$jdk"{,/lib,/lib/security}; do'
        yield 'test -L "$link" || continue'
        yield f"packaged=$({self._build_file_listing()})"  # a pipe to grep could fail, and would then pass the check
        yield '[[ $packaged != *"$link/"* ]] || fail "remove the link $link first"'
        yield "done"

    def iter_download(self) -> Iterator[str]:
        """Yield the commands that download the package. dnf prompts before it trusts a new signing key."""
        if self.kind == "rpm":
            yield self._build_dnf_command("--refresh --downloadonly")
            return
        yield comment("If dpkg was interrupted, let it update its database.")
        yield "dpkg --set-selections </dev/null"
        yield comment("An unrelated repository may be broken.")
        yield "apt-get update || true"
        yield self._build_apt_command("--download-only")

    def iter_install(self, plugins: Sequence[str] = (), after_stop: Iterable[str] = ()) -> Iterator[str]:
        """Yield the commands that stop the node, install the package, and replace the given plugins."""
        is_opensearch = self.image.engine is EngineKind.OPENSEARCH
        guards_settings = is_opensearch and self.may_lack_security_settings
        removes_bundled = is_opensearch and self.may_lack_bundled_plugins
        removes_demo_admin = is_opensearch and self.may_use_demo_file_names
        yield from self.service.iter_start_guard()
        if guards_settings:
            yield from self._iter_demo_guard()
        yield comment("Record what the package resets, in case this is interrupted.")
        yield command(
            "progress=/var/cache/{}",
            self.interrupted_directory or f"{self.image.engine}-{self.image.version}.installing",
        )
        yield "mkdir -p $progress"
        if self.kind == "deb":
            yield command("apt-mark showhold {} >>$progress/held", self.package)
        if removes_bundled:
            yield from self._iter_removed_plugin_listing()
        if removes_demo_admin:
            yield command("kirk={}", f"{self.service.config}/kirk")
            yield 'as_editor test -e "$kirk.pem" -o -e "$kirk-key.pem" || touch $progress/no-kirk'
        yield comment("Stop the node.")
        yield command("systemctl stop {}", self.service.unit)
        yield "touch $progress"  # a diagnosis ignores it if the node has written its metadata since
        yield from after_stop
        yield from self._iter_apt_install() if self.kind == "deb" else self._iter_dnf_install()
        if removes_demo_admin:
            yield comment("The package can add a demo certificate, which prevents the start.")
            yield 'test ! -e $progress/no-kirk || as_editor rm -f "$kirk.pem" "$kirk-key.pem"'
        if plugins or removes_bundled:
            yield from self.iter_plugin_replacement(plugins, removes_bundled=removes_bundled)
        if guards_settings:
            yield "restore_yml"
        yield "rm -r $progress"

    def iter_plugin_replacement(self, names: Sequence[str], *, removes_bundled: bool = False) -> Iterator[str]:
        """Yield the commands that replace plugins. All are removed first, because the tool checks the other ones."""
        as_owner = "$as_owner " * self.may_engine_own_home
        if self.may_engine_own_home:
            yield comment("Root must not run or delete files that the engine can replace.")
        yield command("home={}", self.service.home)
        if self.may_engine_own_home:
            yield 'writable=$(as_engine find "$home"/{,bin,lib,plugins} -prune -writable)'
            yield "as_owner=${writable:+as_engine}"
        yield comment("Remove the old plugins" + ", and those that you had removed" * removes_bundled + ".")
        outdated = [command("{}", name) for name in names] + ["$(cat $progress/removed)"] * removes_bundled
        yield f"for name in {' '.join(outdated)}; do"
        if all(map(is_official_plugin, names)):
            yield 'dir="$home/plugins/$name"'
            yield from self._iter_directory_removal()
        else:
            yield 'for dir in "$home"/{bin,plugins}/"$name"; do'
            yield 'test -d "$dir" || continue'
            yield from self._iter_directory_removal()
            yield "done"
        yield "done"
        if downloaded := self.list_downloaded_plugins(names):
            yield comment("An interrupted plugin installation leaves this directory.")
            yield as_owner + 'rm -rf "$home"/plugins/.installing-*'
        for name in downloaded:
            if self.may_engine_own_home:
                yield command("chmod a+r {}", self.get_plugin_file(name))
            tool = f'{_WITH_DEFAULTS * self.may_have_variables}{as_owner}"$home/bin/{self.image.engine}-plugin"'
            yield tool + command(" install --batch {}", f"file://{self.get_plugin_file(name)}")

    def iter_jvm_options_edit(self) -> Iterator[str]:
        """Yield commands that adapt a jvm.options file from a different major version of OpenSearch.

        They ignore .dpkg-dist and .rpmnew files, which can be missing or left from an earlier upgrade. Like the
        agent, they replace a link instead of editing its target, which the backup of a canary does not contain.
        """
        agent, manager = "opensearch-agent|arrow.memory", "security.manager=allow|SecuredForkJoin"
        has_agent = self.image.version.major >= FIRST_MAJOR_WITH_JAVA_AGENT
        options, required, obsolete = (
            (_AGENT_OPTIONS, agent, manager) if has_agent else (_SECURITY_MANAGER_OPTIONS, manager, agent)
        )
        yield comment("Replace the JVM options that depend on the major version.")
        yield command("file={}", f"{self.service.config}/jvm.options")
        yield f'old="^[^#]*({obsolete})|^-XX:.*(CMS|ConcMark)"'
        yield f'new="^[^#]*({required})"'
        is_missing = f'! as_editor grep -q "^[^#]*{required.partition("|")[0]}" "$file"'
        yield f'if as_editor grep -qE "$old" "$file" || {is_missing}; then'
        if has_agent:
            yield "modules=org.apache.arrow.memory.core,ALL-UNNAMED"
        additions = " ".join(f'-e "\\$a {option}"' for option in options)
        yield f'as_editor sed -E -i.before-{self.image.version} {additions} -e "/$old|$new/d" "$file"'
        yield "fi"

    def _iter_directory_removal(self) -> Iterator[str]:
        """Yield commands that delete `$dir`.

        OpenSearch's packages before 2.13 give the home directory to the engine's user, who cannot empty a directory
        that root has added. Root deletes that while it owns the parent directories, as the agent does.
        """
        if self.may_engine_own_home:
            yield 'if test -n "$as_owner" -a -O "$dir"; then'
            yield "parent=${dir%/*}"
            yield 'owners=($(stat -c %u "$home" "$parent"))'
            yield 'chown -h root "$home" "$parent"'
            is_unsafe = 'test -L "$parent" -o ! -O "$dir" || as_engine test -w "$home" -o -w "$parent"'
            yield is_unsafe + ' || rm -r --one-file-system "$dir" || true'  # the command below then fails
            yield 'chown -h ${owners[1]} "$parent"'
            yield 'chown -h ${owners[0]} "$home"'
            yield "fi"
        yield "$as_owner " * self.may_engine_own_home + 'rm -rf --one-file-system "$dir"'

    def _build_file_listing(self) -> str:
        return command("dpkg-query -L {}" if self.kind == "deb" else "rpm -ql {}", self.package)

    def _iter_removed_plugin_listing(self) -> Iterator[str]:
        list_files = self._build_file_listing()
        yield f'for plugin in $({list_files} | grep "opensearch/plugins/[^/]*$"); do'
        yield "test -e $plugin || basename $plugin"
        yield "done >>$progress/removed"

    def _iter_demo_guard(self) -> Iterator[str]:
        """Yield commands that add a temporary setting, because most packages ignore DISABLE_INSTALL_DEMO_CONFIG."""
        yield comment("Without a security setting, the package adds its demo users.")
        yield command("yml={}", f"{self.service.config}/opensearch.yml")
        yield f'line="{DEMO_GUARD}"'
        yield 'has_line() { as_editor grep -q "^$1" "$yml"; }'
        yield 'edit_yml() { as_editor sed -i --follow-symlinks "$1" "$yml"; }'
        yield 'restore_yml() { ! has_line "$line" || edit_yml "/^$line/d"; }'
        yield 'trap "unguard; restore_yml" EXIT'
        yield 'has_line "" || echo | as_editor tee -a "$yml"'  # sed cannot append to an empty file
        yield r'has_line "plugins[.]security[.]" || edit_yml "\$a $line"'

    def _iter_apt_install(self) -> Iterator[str]:
        if self.image.engine is EngineKind.OPENSEARCH:
            yield comment("The package needs this directory, which systemd removes.")
            yield "mkdir -p /var/run/opensearch"
        yield f"export DEBIAN_FRONTEND=noninteractive {self._demo_variable}".rstrip()
        yield self._installer_prefix + self._build_apt_command("-o Dpkg::Options::=--force-confold")
        yield command("test ! -s $progress/held || apt-mark hold {}", self.package)

    def _iter_dnf_install(self) -> Iterator[str]:
        yield comment("If an interruption has left two versions, dnf would do nothing.")
        release = f"{self.package}-{self.image.version}"
        yield command("if test $(rpm -q {} | wc -l) != 1 && rpm -q {}; then", self.package, release)
        yield command("rpm --erase --justdb --nodeps --noscripts {}", release)
        yield "fi"
        yield self._demo_variable + self._installer_prefix + self._build_dnf_command("--assumeyes")
        yield comment("Move a version lock to the new version.")
        yield f'move="s/[0-9]+[.][0-9]+[.][0-9]+/{self.image.version}/"'
        yield "for file in /etc/dnf/plugins/versionlock.list /etc/dnf/versionlock.toml; do"
        dnf4_lock = f"/^([0-9]+:)?{self.package}-[0-9]/"
        dnf5_lock = f"/^name *= *.{self.package}.$/,/packages]]/"
        yield f'test ! -e $file || sed -i -E -e "{dnf4_lock}$move" -e "{dnf5_lock}$move" $file'
        yield "done"

    @property
    def _installer_prefix(self) -> str:
        """Only Elasticsearch's packages run a tool that reads the settings."""
        return _WITH_DEFAULTS * (self.may_have_variables and self.image.engine is EngineKind.ELASTICSEARCH)

    @property
    def _demo_variable(self) -> str:
        return "DISABLE_INSTALL_DEMO_CONFIG=true " * (self.image.engine is EngineKind.OPENSEARCH)

    def _build_apt_command(self, options: str) -> str:
        options += " --allow-downgrades" * self.is_downgrade
        package = f"{self.package}={self.image.version}"
        return command("apt-get install --yes --allow-change-held-packages " + options + " {}", package)

    def _build_dnf_command(self, options: str) -> str:
        """Build a command that installs exactly the release, even if it is older, excluded or locked."""
        options += ' --disableplugin=versionlock --setopt="disable_excludes=all,*"'
        if self.image.engine is EngineKind.ELASTICSEARCH:  # Elastic's installation guide leaves the repository disabled
            options += ' --setopt="*elastic*.enabled=1"'
        return command("dnf install " + options + " {}", f"{self.package}-{self.image.version}")
