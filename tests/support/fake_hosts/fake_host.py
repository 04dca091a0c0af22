"""A directory with stub programs, in which the commands that Shardlift prints can run safely.

The stub package behaves like the vendors' packages: it starts the engine during installation unless the unit is masked,
removes a hold, and preserves edited files. It replaces an unedited file, and then leaves any old .dpkg-dist or .rpmnew
file in place.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

# An edited file without a trailing newline.
OLD_OPTIONS = "-Xms31g\n-Xmx31g\n-Dmine=1\n18-:-Djava.security.manager=allow"
NEW_OPTIONS = "-Xms31g\n-Xmx31g\n-Dmine=1\n21-:-javaagent:agent/opensearch-agent.jar\n"
OLD_PACKAGED_OPTIONS = "-Xms1g\n-Xmx1g\n18-:-Djava.security.manager=allow\n"
NEW_PACKAGED_OPTIONS = "-Xms1g\n-Xmx1g\n21-:-javaagent:agent/opensearch-agent.jar\n"
_STUBS = ("sudo", "apt-get", "apt-mark", "dnf", "dpkg-query", "rpm", "systemctl", "curl", "shardlift")
_REAL = ("bash", "cat", "cp", "cut", "grep", "ls", "md5sum", "mkdir", "mv", "rm", "sed", "sha256sum", "touch")
# $HOST is the directory that holds the host's state. The file `log` records each call, and the file `sources` lists
# what can be downloaded. `packaged` is the installed package's original jvm.options, and `next` is the new package's.
_STUB_SCRIPT = r"""#!/bin/bash
name=${0##*/}
test "$name" != sudo || exec "$@"
echo "$name $*" >>"$HOST/log"
last=${!#}
options=/etc/opensearch/jvm.options
case "$name $*" in
"dpkg-query --status "*) printf 'Conffiles:\n %s %s\n' $options "$(md5sum <"$HOST/packaged" | cut -c-32)" ;;
"rpm -q --dump "*) echo "$options 56 1700000000 $(sha256sum <"$HOST/packaged" | cut -c-64) 0100660 root root 1 0 0 X" ;;
"dpkg-query "*) sed 's/.*=//' "$HOST/version" ;;
"apt-mark showhold"*) test ! -e "$HOST/held" || echo opensearch ;;
"apt-mark hold"*) touch "$HOST/held" ;;
"systemctl mask"*) touch "$HOST/masked" ;;
"systemctl unmask"*) rm -f "$HOST/masked" ;;
"systemctl stop"*) rm -f "$HOST/runs" ;;
"systemctl "*start*) test ! -e "$HOST/masked" && cat "$HOST/version" "$HOST/plugins/"* >"$HOST/runs" ;;
*"--download-only"* | *"--downloadonly"* | "curl "*) grep -qxF -- "$last" "$HOST/sources" ;;
"apt-get install"* | "dnf install"*)
    test ! -e "$HOST/breaks" || exit 100
    echo "$last" >"$HOST/version"
    rm -f "$HOST/held"
    suffix=.dpkg-dist && test $name = apt-get || suffix=.rpmnew
    test "$(cat "$HOST$options")" != "$(cat "$HOST/packaged")" || suffix=
    cp "$HOST/next" "$HOST$options$suffix"
    cp "$HOST/next" "$HOST/packaged"
    test -e "$HOST/masked" || touch "$HOST/started-halfway"
    ;;
*"-plugin remove"*) rm "$HOST/plugins/$last" ;;
*"-plugin install"*) file=${last##*/} && echo "$file" >"$HOST/plugins/${file%-*}" ;;
esac
"""


class FakePackageHost:
    """A fake host with stub package managers. `sources` lists the packages and files that it can download."""

    def __init__(self, directory: Path, *sources: str) -> None:
        self.directory, self._programs = directory, directory / "bin"
        for part in ("bin", "plugins", "etc/opensearch/jvm.options.d", "usr/share/opensearch/bin"):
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
        for part in ("/etc/", "/usr/share/", "/var/cache/"):
            line = line.replace(part, f"{self.directory}{part}")
        environment = {"PATH": str(self._programs), "HOST": str(self.directory)}
        return subprocess.run(["/bin/bash", "-c", line], env=environment, cwd=self.directory, check=False).returncode

    def has_file(self, file: str) -> bool:
        return (self.directory / file).exists()

    def read(self, file: str) -> str:
        path = self.directory / file
        return path.read_text() if path.exists() else ""
