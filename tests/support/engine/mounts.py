"""A stub Elasticsearch plugin that only registers the settings of mounted indices."""

import shutil
import subprocess
from pathlib import Path

from tests.support.engine.secured import fetch_maven_artifact

_SOURCE = Path(__file__).with_name("MountSettings.java")


def install_mount_plugin(engine: Path, java: Path, version: str) -> None:
    plugin, compiler = (
        engine / "plugins" / "mount-settings",
        fetch_maven_artifact("org.eclipse.jdt", "ecj", "3.42.0", "jar"),
    )
    libraries = ":".join(map(str, (engine / "lib").glob("*.jar")))
    subprocess.run(
        [java / "bin/java", "-XX:TieredStopAtLevel=1", "-jar", compiler, "-17", "-proc:none", "-nowarn",
         "-cp", libraries, "-d", plugin / "classes", _SOURCE],
        check=True, timeout=120,
    )  # fmt: skip
    Path(shutil.make_archive(str(plugin / plugin.name), "zip", plugin / "classes")).rename(plugin / "mounts.jar")
    shutil.rmtree(plugin / "classes")
    (plugin / "plugin-descriptor.properties").write_text(
        f"name={plugin.name}\ndescription=settings of mounted indices\nversion={version}\n"
        f"elasticsearch.version={version}\njava.version=17\nclassname={_SOURCE.stem}\n"
    )
