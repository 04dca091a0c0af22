"""The files of an OpenSearch release whose JVM is the fake engine (`fake_engine.py`)."""

from __future__ import annotations

import zipfile
from pathlib import Path

PLUGIN = "analysis-extra"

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


def write_fake_release(reference: str, root: Path) -> Path:
    """Write the release to a new directory below `root`, in the layout of an archive, and return that directory."""
    version = reference.partition(":")[2]
    engine = root / version
    files = {
        "bin/opensearch": _START,
        "bin/opensearch-env": "OPENSEARCH_DISTRIBUTION_TYPE=tar\n",
        "bin/opensearch-keystore": "#!/bin/sh\n",
        f"lib/opensearch-{version}.jar": "",
        f"lib/opensearch-core-{version}.jar": "",
        "plugins/opensearch-security/plugin-descriptor.properties": _format_plugin_descriptor(
            "opensearch-security", version
        ),
        "plugins/opensearch-security/tools/install_demo_configuration.sh": _DEMO_INSTALLER,
        "config/opensearch.yml": f"# the settings of {version}\n",
        "config/jvm.options": f"# the options of {version}\n-Xms1g\n-Xmx1g\n",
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
