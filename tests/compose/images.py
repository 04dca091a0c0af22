"""Stand-ins for the vendors' images, with their layout, user and way of passing settings. No real one is available."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.compose.docker_engine import REGISTRY, DockerEngine
from tests.engine import full_distribution, secured
from tests.hosts import base, fake_release

HELPER = f"{REGISTRY}/library/debian:12-slim"
_UNUSED = (
    "doc", "man", "./usr/share/locale", "./var/lib/*", "./var/cache", "./usr/lib/file", "perl", "systemd",
    "libicu*", "libperl*", "libpython*", "dist-packages", "gconv", "*dnf*", "*rpm*", "*apt-pkg*",
)  # fmt: skip
_ENTRYPOINT = r"""#!/bin/bash
case $1 in opensearch | elasticsearch) ;; *) exec "$@" ;; esac
umask 002
while IFS= read -r -d '' variable; do
    [[ ! $variable =~ ^[a-z0-9_]+\.[^=]+=. ]] || set -- "$@" "-E$variable"
done </proc/$$/environ
test "$DISABLE_SECURITY_PLUGIN" != true || set -- "$@" -Eplugins.security.disabled=true
export ES_JAVA_OPTS="-Des.cgroups.hierarchy.override=/ $ES_JAVA_OPTS"
export OPENSEARCH_JAVA_OPTS="-Dopensearch.cgroups.hierarchy.override=/ $OPENSEARCH_JAVA_OPTS"
LD_PRELOAD=/usr/local/lib/nofile.so exec "$@"
"""
# Some of the vendors' images lack these programs, so nothing may rely on them. None declares a volume.
_DOCKERFILE = """FROM {base}
RUN cd /usr/bin && rm find xargs cmp diff flock setpriv tar && sed -i '/:1000:/d' /etc/passwd \\
    && echo engine:x:1000:1000::/tmp:/bin/bash >>/etc/passwd
COPY --chown=1000:1000 engine {home}
COPY entrypoint /entrypoint
ENV JAVA_HOME={home}/jdk PATH=/usr/bin:/usr/sbin:{home}/bin
WORKDIR {home}
USER 1000
ENTRYPOINT ["/entrypoint"]
CMD ["{engine}"]
"""
_DEFAULTS = "cluster.name: docker-cluster\nnetwork.host: 0.0.0.0\nnode.store.allow_mmap: false\n"

Unpack = Callable[[str, Path], Path]


def name_repository(product: str, *, fake: bool = False) -> str:
    vendor = "opensearchproject" if product.startswith("opensearch") else product
    return f"{REGISTRY}/{'fake/' * fake}{vendor}/{product}"


def build_engine(docker: DockerEngine, reference: str, unpack: Unpack = full_distribution.unpack) -> None:
    """Build the image of a release such as `opensearch:3.5.0`, unless it exists."""
    engine, _, version = reference.partition(":")

    def fill(context: Path) -> str:
        home = unpack(reference, context).rename(context / "engine")
        if (jdk := home / "jdk").is_symlink() and jdk.readlink().is_absolute():
            source = jdk.readlink()
            jdk.unlink()
            shutil.copytree(source, jdk, ignore_dangling_symlinks=True, ignore=shutil.ignore_patterns("jmods"))
        for name in ("data", "logs", "plugins", "config/jvm.options.d"):
            (home / name).mkdir(exist_ok=True)
        if (defaults := home / "plugins/opensearch-security/config").exists():
            shutil.copytree(defaults, home / "config/opensearch-security")
        settings, options = home / f"config/{engine}.yml", home / "config/jvm.options"
        lines = options.read_text().splitlines(keepends=True)
        for file, text in ((settings, _DEFAULTS), (options, "".join(x for x in lines if "incubator.vector" not in x))):
            file.unlink()  # it is a hard link to a shared copy
            file.write_text(text)
        (context / "entrypoint").write_text(_ENTRYPOINT)
        (context / "entrypoint").chmod(0o755)
        return _DOCKERFILE.format(base=HELPER, home=f"/usr/share/{engine}", engine=engine)

    _build(docker, f"{name_repository(engine, fake=unpack is fake_release.unpack)}:{version}", fill)


def build_minimal_engine(docker: DockerEngine, reference: str) -> None:
    build_engine(docker, reference, secured.unpack)


def build_fake_engine(docker: DockerEngine, reference: str) -> None:
    build_engine(docker, reference, fake_release.unpack)


def build_dashboards(docker: DockerEngine, product: str, version: str) -> None:
    def fill(context: Path) -> str:
        shutil.copy(Path(__file__).with_name("mock_dashboards.py"), context / "mock.py")
        settings = f"ENV PRODUCT={product} VERSION={version}\nUSER 1000"
        return f'FROM {HELPER}\nCOPY --chown=1000 mock.py /\n{settings}\nCMD ["python3", "/mock.py"]'

    _build(docker, f"{name_repository(product)}:{version}", fill)


def build_helper(docker: DockerEngine) -> None:
    if not _exists(docker, HELPER):
        pack = ["tar", "-C", str(base.base()), *(f"--exclude={one}" for one in _UNUSED), "-cf", "-", "."]
        docker.run("import", "-", HELPER, stdin=subprocess.run(pack, stdout=subprocess.PIPE, check=True).stdout)


def _build(docker: DockerEngine, name: str, fill: Callable[[Path], str]) -> None:
    build_helper(docker)
    if not _exists(docker, name):
        with tempfile.TemporaryDirectory() as directory:
            context = Path(directory)
            (context / "Dockerfile").write_text(fill(context))
            docker.run("build", "--quiet", "--network=none", "--tag", name, context)


def _exists(docker: DockerEngine, image: str) -> bool:
    return bool(docker.run("images", "--quiet", image).strip())
