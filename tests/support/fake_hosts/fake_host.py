"""A directory with stub programs, in which the commands that Shardlift prints can run safely.

The stub package behaves like the vendors' packages: it starts the engine during installation unless the unit is masked,
removes a hold, and preserves edited files.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

# An edited file without a trailing newline.
OLD_OPTIONS = "-Xms31g\n-Xmx31g\n-Dmine=1\n18-:-Djava.security.manager=allow"
NEW_OPTIONS = "-Xms31g\n-Xmx31g\n-Dmine=1\n21-:-javaagent:agent/opensearch-agent.jar\n"
_REAL = ("bash", "cat", "cp", "ls", "mkdir", "mv", "rm", "sed", "touch")
# $HOST is the directory that holds the host's state. The file `log` records each call, and the file `sources` lists
# what can be downloaded.
_STUB_SCRIPT = r"""#!/bin/bash
name=${0##*/}
test "$name" != sudo || exec "$@"
echo "$name $*" >>"$HOST/log"
last=${!#}
case "$name $*" in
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
    new=dpkg-dist && test $name = apt-get || new=rpmnew
    printf -- '-Xms1g\n-Xmx1g\n21-:-javaagent:agent/opensearch-agent.jar\n' >"$HOST/etc/opensearch/jvm.options.$new"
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
        for name in ("sudo", "apt-get", "apt-mark", "dnf", "dpkg-query", "systemctl", "curl", "shardlift"):
            self._write_stub(self._programs / name)
        for engine in ("opensearch", "elasticsearch"):
            self._write_stub(directory / f"usr/share/{engine}/bin/{engine}-plugin")
        for name in (*_REAL, "grep"):
            (self._programs / name).symlink_to(str(shutil.which(name)))
        (directory / "sources").write_text("".join(f"{source}\n" for source in sources))
        (directory / "runs").write_text("old\n")
        (directory / "version").write_text("opensearch=2.19.4\n")
        (directory / "etc/opensearch/jvm.options").write_text(OLD_OPTIONS)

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
