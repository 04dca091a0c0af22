"""The files of an OpenSearch release whose JVM is the fake engine (`fake_engine.py`)."""

import zipfile
from pathlib import Path

PLUGIN = "analysis-extra"
BUNDLED_PLUGIN = "opensearch-geospatial"

_ENGINE, _DISK = Path(__file__).with_name("fake_engine.py"), Path(__file__).with_name("fake_disk.py")
SOURCES = (Path(__file__), _ENGINE, _DISK)
_START = """\
#!/bin/sh
home=$(cd "$(dirname "$0")/.." && pwd)
. "$home/bin/opensearch-env"
export OPENSEARCH_PATH_CONF="${OPENSEARCH_PATH_CONF:-$home/config}"
cd "$home"
exec "$home/jdk/bin/java" "-Dopensearch.path.home=$home" "-Dopensearch.path.conf=$OPENSEARCH_PATH_CONF" \\
    "-Dopensearch.distribution.type=$OPENSEARCH_DISTRIBUTION_TYPE" "$@"
"""
# Like the vendor's installer, it does not edit a file with security settings. But it recreates the demo admin
# certificate if the node's certificate has the demo file name.
_DEMO_INSTALLER = """\
cd /etc/opensearch
grep -q '^plugins.security' opensearch.yml || echo 'plugins.security.ssl.http.enabled: true' >>opensearch.yml
! grep -q 'pemcert_filepath: "*esnode.pem' opensearch.yml || echo demo | tee kirk.pem kirk-key.pem
"""
# Like the vendor's tool, it unpacks a plugin into a temporary directory, which remains if the tool is killed.
_PLUGIN_TOOL = """\
#!/bin/sh -e
fail() { echo "ERROR: $2" >&2; exit "$1"; }
cd "$(dirname "$0")/../plugins"
for last; do :; done
case $1 in
list) ls ;;
remove)
    test -d "$last" || fail 78 "plugin [$last] not found; run 'opensearch-plugin list' to get list of installed plugins"
    rm -r "$last"
    ;;
install)
    new=$(mktemp -d .installing-XXXXXX)
    trap 'rm -rf $new' EXIT
    python3 -m zipfile -e "${last#file://}" $new
    name=$(sed -n s/^name=//p $new/plugin-descriptor.properties)
    built=$(sed -n s/^opensearch.version=//p $new/plugin-descriptor.properties)
    test $built = VERSION ||
        fail 1 "Plugin [$name] was built for OpenSearch version $built but version VERSION is running"
    test ! -e $name || fail 1 "plugin directory [$PWD/$name] already exists"
    chmod -R u=rwX,go=rX $new
    mv $new $name
    ;;
*) fail 64 "Unknown command [$1]" ;;
esac
"""
# The lines of the vendor's jvm.options that depend on the version, by version prefix.
_JVM_OPTIONS = {
    ("1.", "2."): "18-:-Djava.security.manager=allow\n",
    ("2.19.",): "-Djava.util.concurrent.ForkJoinPool.common.threadFactory="
    "org.opensearch.secure_sm.SecuredForkJoinWorkerThreadFactory\n",
    ("3.",): "21-:-javaagent:agent/opensearch-agent.jar\n"
    "21-:--add-opens=java.base/java.nio=org.apache.arrow.memory.core,ALL-UNNAMED\n",
}


def write_fake_release(reference: str, root: Path) -> Path:
    """Write the release to a new directory below `root`, in the layout of an archive, and return that directory."""
    version = reference.partition(":")[2]
    engine = root / version
    options = "".join(lines for prefixes, lines in _JVM_OPTIONS.items() if version.startswith(prefixes))
    files = {
        "bin/opensearch": _START,
        "bin/opensearch-env": "OPENSEARCH_DISTRIBUTION_TYPE=tar\n",
        "bin/opensearch-keystore": "#!/bin/sh\n",
        "bin/opensearch-plugin": _PLUGIN_TOOL.replace("VERSION", version),
        f"lib/opensearch-{version}.jar": "",
        f"lib/opensearch-core-{version}.jar": "",
        "plugins/opensearch-security/plugin-descriptor.properties": _format_plugin_descriptor(
            "opensearch-security", version
        ),
        "plugins/opensearch-security/tools/install_demo_configuration.sh": _DEMO_INSTALLER,
        f"plugins/{BUNDLED_PLUGIN}/plugin-descriptor.properties": _format_plugin_descriptor(BUNDLED_PLUGIN, version),
        "config/opensearch.yml": f"# the settings of {version}\n",
        "config/jvm.options": f"# the options of {version}\n-Xms1g\n-Xmx1g\n{options}",
        "config/log4j2.properties": f"# the logs of {version}\n",
        "lib/jvm/bin/java": "#!/usr/bin/python3 -B\n" + _ENGINE.read_text(),
        f"lib/jvm/bin/tests/support/real_hosts/{_DISK.name}": _DISK.read_text(),
    }
    if version.startswith("3."):
        files |= {"agent/opensearch-agent.jar": "", "config/fips_java.security": "# new in OpenSearch 3\n"}
    for name, text in files.items():
        file = engine / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755 if text.startswith("#!") else 0o644)
    for name in ("config/jvm.options.d", "logs", "modules"):
        (engine / name).mkdir()
    (engine / "jdk").symlink_to("lib/jvm")  # as in the other packages: dpkg never replaces a directory with a link
    return engine


def pack_plugin(version: str, directory: Path) -> None:
    """Write the .zip file of a plugin that the release does not bundle."""
    with zipfile.ZipFile(directory / f"{PLUGIN}-{version}.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("plugin-descriptor.properties", _format_plugin_descriptor(PLUGIN, version))
        archive.writestr(f"{PLUGIN}-{version}.jar", "")


def _format_plugin_descriptor(name: str, version: str) -> str:
    return f"name={name}\nversion={version}.0\nopensearch.version={version}\n"
