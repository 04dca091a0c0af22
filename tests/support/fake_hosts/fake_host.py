"""A directory with stub programs, in which the commands that Shardlift prints can run safely.

The stub package behaves like the vendors' packages: it starts the engine during installation unless a drop-in prevents
that, removes a hold, and preserves edited files. It replaces an unedited file, and then leaves any old .dpkg-dist or
.rpmnew file in place.
"""

import re
import shutil
import subprocess
from pathlib import Path

# An edited file without a trailing newline.
OLD_OPTIONS = "-Xms31g\n-Xmx31g\n-Dmine=1\n18-:-Djava.security.manager=allow"
_AGENT_OPTIONS = (
    "21-:-javaagent:agent/opensearch-agent.jar\n"
    "21-:--add-opens=java.base/java.nio=org.apache.arrow.memory.core,ALL-UNNAMED\n"
)
NEW_OPTIONS = f"-Xms31g\n-Xmx31g\n-Dmine=1\n{_AGENT_OPTIONS}"
OLD_PACKAGED_OPTIONS = "-Xms1g\n-Xmx1g\n18-:-Djava.security.manager=allow\n"
NEW_PACKAGED_OPTIONS = f"-Xms1g\n-Xmx1g\n{_AGENT_OPTIONS}"
GUARD = "run/systemd/system/opensearch.service.d/installing.conf"
PLUGINS = "usr/share/opensearch/plugins"
_STUBS = (
    "sudo",
    "runuser",
    "apt-get",
    "apt-mark",
    "dnf",
    "dpkg",
    "dpkg-query",
    "rpm",
    "systemctl",
    "curl",
    "shardlift",
)
_REAL = (
    *("bash", "cat", "chmod", "cp", "env", "find", "grep", "ls", "mkdir", "mv", "realpath", "rm", "sed", "tar", "tee"),
    *("basename", "chown", "stat", "test", "touch", "wc"),
)
_SYSTEM_PATH = re.compile(r"(?<![\w.-])/(?:etc|run|usr/share|var/cache|var/run)/|(?<=\bcd )/(?=[;\n])")
# $HOST is the directory that holds the host's state. The file `log` records each call, and the file `sources` lists
# what can be downloaded. `packaged` is the installed package's original jvm.options, and `next` is the new package's.
_STUB_SCRIPT = r"""#!/bin/bash
shopt -s nullglob
name=${0##*/}
test "$name" != sudo || exec "$@"
test "$name" != runuser || exec "${@:4}"
echo "$name $*" >>"$HOST/log"
last=${!#}
options=/etc/opensearch/jvm.options
guard=$HOST/run/systemd/system/opensearch.service.d/installing.conf plugins=$HOST/usr/share/opensearch/plugins
case "$name $*" in
"rpm -q opensearch") cat "$HOST/version" ;;
"apt-mark showhold"*) test ! -e "$HOST/held" || echo opensearch ;;
"apt-mark hold"*) touch "$HOST/held" ;;
"systemctl stop"*) rm -f "$HOST/runs" ;;
"systemctl "*start*) test ! -e "$guard" && cat "$HOST/version" "$plugins"/*/* >"$HOST/runs" ;;
*"--download-only"* | *"--downloadonly"*) grep -qxF -- "$last" "$HOST/sources" ;;
"curl "*) grep -qxF -- "$last" "$HOST/sources" && touch "$4" ;;
"apt-get install"* | "dnf install"*)
    test ! -e "$HOST/breaks" || exit 100
    cp "$HOST/etc/opensearch/opensearch.yml" "$HOST/settings-at-installation"
    echo "$last" >"$HOST/version"
    rm -f "$HOST/held"
    suffix=.dpkg-dist && test $name = apt-get || suffix=.rpmnew
    test "$(cat "$HOST$options")" != "$(cat "$HOST/packaged")" || suffix=
    cp "$HOST/next" "$HOST$options$suffix"
    cp "$HOST/next" "$HOST/packaged"
    test -e "$guard" || touch "$HOST/started-halfway"
    ;;
*"-plugin install"*) file=${last##*/} && mkdir "$plugins/${file%-*}" && echo "$file" >"$plugins/${file%-*}/source" ;;
esac
"""


def redirect_system_paths(line: str, root: Path) -> str:
    """Rewrite a printed command so that it changes only files below `root`."""
    return _SYSTEM_PATH.sub(lambda path: f"{root}{path[0]}", line)


class FakePackageHost:
    """A fake host with stub package managers. `sources` lists the packages and files that it can download."""

    def __init__(self, directory: Path, *sources: str) -> None:
        self.directory, self._programs = directory, directory / "bin"
        for part in ("bin", PLUGINS, "etc/opensearch/jvm.options.d", "usr/share/opensearch/lib", "var/cache"):
            (directory / part).mkdir(parents=True)
        for name in _STUBS:
            self._write_stub(self._programs / name)
        for engine in ("opensearch", "elasticsearch"):
            self._write_stub(directory / f"usr/share/{engine}/bin/{engine}-plugin")
        for name in _REAL:
            (self._programs / name).symlink_to(str(shutil.which(name)))
        (directory / "sources").write_text("".join(f"{source}\n" for source in sources))
        (directory / "runs").write_text("old\n")
        (directory / "version").write_text("opensearch=2.19.4\n")
        (directory / "etc/opensearch/jvm.options").write_text(OLD_OPTIONS)
        for name in ("opensearch.yml", "log4j2.properties", "opensearch.keystore"):
            (directory / "etc/opensearch" / name).write_text("# old\n")
        (directory / "packaged").write_text(OLD_PACKAGED_OPTIONS)
        (directory / "next").write_text(NEW_PACKAGED_OPTIONS)

    def _write_stub(self, file: Path) -> None:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(_STUB_SCRIPT)
        file.chmod(0o755)

    def run(self, line: str) -> int:
        """Run a command line as if an operator had pasted it, and return the exit code.

        The command sees only this host's directory and programs.
        """
        line = redirect_system_paths(line, self.directory)
        environment = {"PATH": str(self._programs), "HOST": str(self.directory)}
        return subprocess.run(["/bin/bash", "-c", line], env=environment, cwd=self.directory, check=False).returncode

    def has_file(self, file: str) -> bool:
        return (self.directory / file).exists()

    def read(self, file: str) -> str:
        path = self.directory / file
        return path.read_text() if path.exists() else ""
