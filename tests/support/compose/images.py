"""Stand-ins for the vendors' images, which the tests cannot pull. tests/vendors.md lists what they reproduce."""

import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tarfile import TarInfo

from shardlift.model import Version
from tests.support.compose.docker_engine import REGISTRY, DockerEngine
from tests.support.compose.image_archive import find_base_layer, load_image
from tests.support.engine import full_distribution, secured
from tests.support.fake_hosts.certificates import CertificateAuthority
from tests.support.real_hosts import base, fake_release

HELPER = f"{REGISTRY}/library/debian:12-slim"
_SCRIPTS = Path(__file__).with_name("scripts")
# Some of the vendors' images lack these programs, so nothing may rely on them. No image declares a volume.
_MISSING = ("find", "xargs", "cmp", "diff", "flock", "setpriv", "tar", "ps", "pgrep", "pkill", "openssl")
_DEFAULTS = "cluster.name: docker-cluster\nnetwork.host: 0.0.0.0\nnode.store.allow_mmap: false\n"
_WRITABLE = ("bin", "config", "config/jvm.options.d", "data", "logs", "plugins")
_TEXT_LAYOUT = {"type": "PatternLayout", "pattern": "[%d{ISO8601}][%-5p][%-25c{1.}] [%node_name]%marker %m%n"}
_JSON_LAYOUT = {"type": "ESJsonLayout", "type_name": "server"}
_ECS_LAYOUT = {"type": "ECSJsonLayout", "dataset": "elasticsearch.server"}
_KIBANA_DEFAULTS = 'server.host: 0.0.0.0\nelasticsearch.hosts: ["http://elasticsearch:9200"]\n'
_DASHBOARDS_DEFAULTS = "opensearch.hosts: [https://localhost:9200]\nopensearch_security.cookie.secure: false\n"

Unpack = Callable[[str, Path], Path]
Config = dict[str, str | list[str]]


def format_repository_name(product: str, *, fake: bool = False) -> str:
    vendor = "opensearchproject" if product.startswith("opensearch") else product
    return f"{REGISTRY}/{'fake/' * fake}{vendor}/{product}"


def build_engine(
    docker: DockerEngine, reference: str, unpack: Unpack = full_distribution.copy_full_distribution
) -> None:
    """Build the image of a release such as `opensearch:3.5.0`, unless it exists."""
    engine, _, version = reference.partition(":")
    is_fake = unpack is fake_release.write_fake_release

    def populate_image(root: Path, home: Path) -> Config:
        unpack(reference, root).rename(home)
        _adapt_distribution(home)
        if is_fake:
            _add_fake_installer(home, Version.parse(version))
        return _add_opensearch(home) if engine == "opensearch" else _add_elasticsearch(root, home, version)

    _build_image(docker, f"{format_repository_name(engine, fake=is_fake)}:{version}", populate_image)


def build_minimal_engine(docker: DockerEngine, reference: str) -> None:
    build_engine(docker, reference, secured.unpack_engine_with_jdk)


def build_fake_engine(docker: DockerEngine, reference: str) -> None:
    build_engine(docker, reference, fake_release.write_fake_release)


def build_dashboards(docker: DockerEngine, product: str, version: str) -> None:
    def populate_image(root: Path, home: Path) -> Config:
        _write_file(root / "mock.py", Path(__file__).with_name("mock_dashboards.py").read_text())
        for name in ("data", "plugins"):
            (home / name).mkdir(parents=True)
        script = (_SCRIPTS / "dashboards.sh").read_text()
        config: Config = {"User": "1000", "Env": [f"PRODUCT={product}", f"VERSION={version}"]}
        if product == "kibana":
            _write_file(home / "config/kibana.yml", _KIBANA_DEFAULTS)
            _write_file(root / "usr/local/bin/kibana-docker", script)
            return config | {"Entrypoint": _add_tini(root), "Cmd": ["/usr/local/bin/kibana-docker"]}
        _write_file(home / "config/opensearch_dashboards.yml", _DASHBOARDS_DEFAULTS)
        _write_file(home / "plugins/securityDashboards/package.json", "{}")
        _write_file(home / f"{product}-docker-entrypoint.sh", script)
        return config | {"Entrypoint": [f"./{product}-docker-entrypoint.sh"], "Cmd": [product]}

    _build_image(docker, f"{format_repository_name(product)}:{version}", populate_image)


def build_helper(docker: DockerEngine) -> None:
    if not _has_image(docker, HELPER):
        docker.run("import", find_base_layer(), HELPER)


def find_tini() -> Path:
    def unpack(directory: Path) -> None:
        base._run_apt_get("download", "tini", directory=directory)
        subprocess.run(["dpkg", "-x", *directory.glob("*.deb"), directory], check=True)

    return base.build_dir_once(base.get_cache_dir() / "tini", unpack) / "usr/bin/tini-static"


def _adapt_distribution(home: Path) -> None:
    """Add the JDK, directories, settings and distribution type of a Docker image to an unpacked test archive."""
    engine = home.name
    if (jdk := home / "jdk").is_symlink() and jdk.readlink().is_absolute():
        source = jdk.readlink()
        jdk.unlink()
        shutil.copytree(source, jdk, ignore_dangling_symlinks=True, ignore=shutil.ignore_patterns("jmods"))
    for name in _WRITABLE:
        (home / name).mkdir(exist_ok=True)
    _write_file(home / f"config/{engine}.yml", _DEFAULTS)
    options, script = home / "config/jvm.options", home / f"bin/{engine}-env"
    _write_file(options, re.sub(r"(?m)^.*incubator\.vector.*\n", "", options.read_text()))
    kind = "tar" if engine == "opensearch" else "docker"
    _write_file(script, re.sub(r"(?m)^(\w+_DISTRIBUTION_TYPE)=.*", rf"\1={kind}", script.read_text()))


def _add_opensearch(home: Path) -> Config:
    if (defaults := home / "plugins/opensearch-security/config").exists():
        shutil.copytree(defaults, home / "config/opensearch-security", dirs_exist_ok=True)
    _log_to_console(home, _TEXT_LAYOUT)
    _write_file(home / "opensearch-docker-entrypoint.sh", (_SCRIPTS / "opensearch.sh").read_text())
    return {
        "User": "1000",
        "Env": ["JAVA_HOME=/usr/share/opensearch/jdk"],
        "Entrypoint": ["./opensearch-docker-entrypoint.sh"],
        "Cmd": ["opensearch"],
    }


def _add_elasticsearch(root: Path, home: Path, version: str) -> Config:
    major = Version.parse(version).major
    if major > 6:
        (home / "config/log4j2.properties").rename(home / "config/log4j2.file.properties")
    _log_to_console(home, {6: _TEXT_LAYOUT, 7: _JSON_LAYOUT}.get(major, _ECS_LAYOUT))
    _write_file(root / "usr/local/bin/docker-entrypoint.sh", (_SCRIPTS / "elasticsearch.sh").read_text())
    return {
        "User": "1000:0" if major >= 8 else "",
        "Env": ["ELASTIC_CONTAINER=true", *(["JAVA_HOME=/usr/share/elasticsearch/jdk"] if major == 6 else [])],
        "Entrypoint": [*(_add_tini(root) if major > 6 else []), "/usr/local/bin/docker-entrypoint.sh"],
        "Cmd": ["eswrapper"],
    }


def _add_fake_installer(home: Path, version: Version) -> None:
    """Add a fake demo security installer with the demo CA for the given version.

    The vendor replaced the demo CA in August 2023, between 2.9 and 2.10.
    """

    def create_ca(directory: Path) -> None:
        CertificateAuthority(directory)

    tools = home / "plugins/opensearch-security/tools"
    year = 2018 if version < Version.parse("2.10.0") else 2023
    _write_file(
        tools / "ca.pem",
        (base.build_dir_once(base.get_cache_dir() / f"demo-ca-{year}", create_ca) / "ca.pem").read_text(),
    )
    _write_file(tools / "install_demo_configuration.sh", (_SCRIPTS / "fake_demo_installer.sh").read_text())


def _add_tini(root: Path) -> list[str]:
    shutil.copy(find_tini(), root / "usr/bin/tini")
    return ["/bin/tini", "--"]


def _log_to_console(home: Path, layout: dict[str, str]) -> None:
    appender = {"type": "Console", "name": "out"} | {f"layout.{key}": value for key, value in layout.items()}
    lines = [f"appender.out.{key} = {value}" for key, value in appender.items()]
    lines += ["status = error", "rootLogger.level = info", "rootLogger.appenderRef.out.ref = out"]
    _write_file(home / "config/log4j2.properties", "\n".join(lines) + "\n")


def _add_system_files(root: Path, product: str, version: Version) -> None:
    """Add the product's user, make bash the default shell, and hide programs of the base layer."""
    _write_file(
        root / "etc/passwd", f"root:x:0:0::/root:/bin/bash\n{product}:x:1000:1000::/usr/share/{product}:/bin/bash\n"
    )
    _write_file(
        root / "etc/group", f"root:x:0:{'' if product.startswith('opensearch') else product}\n{product}:x:1000:\n"
    )
    _write_file(root / "etc/stand-in-release", f"{version.major}{version.minor:02}{version.patch:02}\n")
    for program in _MISSING:
        _write_file(root / f"usr/bin/.wh.{program}", "")
    (root / "usr/bin/sh").symlink_to("bash")
    (root / "usr/share").mkdir()


def _set_owner(product: str, version: Version, entry: TarInfo) -> TarInfo:
    """Set the owner and mode of an archive entry to match the vendor's image.

    In later Elasticsearch images, the engine can write its configuration files only as a member of group 0.
    """
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    entry.mode = 0o755 if entry.mode & 0o100 else 0o644
    if not Path(entry.name).is_relative_to(home := f"usr/share/{product}"):
        return entry
    name = str(Path(entry.name).relative_to(home))
    if product.startswith("opensearch"):
        entry.uid = entry.gid = 1000
    elif product == "kibana" or version.major == 6 or name in _WRITABLE:
        entry.uid, entry.mode = 1000, entry.mode | 0o020
    elif name == "." or name.startswith("config/"):
        entry.mode |= 0o020
    else:
        entry.mode &= 0o555
    return entry


def _write_file(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.unlink(missing_ok=True)  # it can be a hard link to a shared copy
    file.write_text(text)
    file.chmod(0o755 if text.startswith("#!") else 0o644)


def _build_image(docker: DockerEngine, name: str, populate: Callable[[Path, Path], Config]) -> None:
    """Build an image unless it already exists.

    `populate` is called with the image's root directory and the product directory, which it must create.
    """
    build_helper(docker)
    if _has_image(docker, name):
        return
    product, _, tag = name.rpartition("/")[2].partition(":")
    version, home = Version.parse(tag), f"usr/share/{product}"
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        _add_system_files(root, product, version)
        config = populate(root, root / home)
        config |= {
            "WorkingDir": f"/{home}",
            "Env": [f"PATH=/usr/local/bin:/usr/bin:/usr/sbin:/{home}/bin", *config["Env"]],
        }
        load_image(docker, name, root, config, partial(_set_owner, product, version))


def _has_image(docker: DockerEngine, image: str) -> bool:
    return bool(docker.run("images", "--quiet", image).strip())
