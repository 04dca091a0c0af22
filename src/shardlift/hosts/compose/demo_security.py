"""Checks for OpenSearch's demo security configuration.

The image's entrypoint runs the demo installer in each new container. The generated files depend on the release and the
settings file, so the checks run the installer in a temporary container to obtain them.
"""

import posixpath
import re
from collections.abc import Collection

from cryptography import x509

from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.findings import make_blocker
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import list_settings, parse_settings
from shardlift.model import Finding
from shardlift.model.access import ComposeNode

_SETTINGS = "opensearch.yml"
_CA = "root-ca.pem"
_DISABLED = "plugins.security.disabled"
_CERTIFICATES = {_CA: (), "esnode.pem": ("esnode-key.pem",), "kirk.pem": ("kirk-key.pem",)}  # each with its key
_OTHER_FILES = re.compile(
    r"config/(securityadmin_demo\.sh|opensearch-security/internal_users\.yml)|plugins/opensearch-security/.*"
)
# Standard input has the settings file, if that is mounted. The password only has to pass the installer's validation.
_INSTALL = r"""export OPENSEARCH_HOME="$1" OPENSEARCH_PATH_CONF="$2" && cd "$1" && shift 2 || exit
mounted=$(cat) && test -z "$mounted" || printf '%s\n' "$mounted" >"$OPENSEARCH_PATH_CONF/opensearch.yml"
export OPENSEARCH_INITIAL_ADMIN_PASSWORD="Zq7-$(cat /proc/sys/kernel/random/uuid)"
bash "$OPENSEARCH_HOME/plugins/opensearch-security/tools/install_demo_configuration.sh" -y -i -s >/dev/null 2>&1
for name; do cat "$OPENSEARCH_PATH_CONF/$name" 2>/dev/null; printf '\0'; done"""


async def select_demo_files(
    services: Services, node: ComposeNode, container: Container, changed: Collection[str]
) -> set[str]:
    """Return the changed paths that the demo installer would recreate in a new container of the same image."""
    settings = f"{node.config}/{_SETTINGS}"
    demo_files = set[str]()
    certificates = [name for name in _CERTIFICATES if f"{node.config}/{name}" in changed]
    fresh = await _run_installer(services, node, container, container.image_id) if certificates else {}
    for name in certificates:
        if fresh.get(name) and fresh[name] == await services.read_file(container, f"{node.config}/{name}"):
            demo_files |= {f"{node.config}/{filename}" for filename in (name, *_CERTIFICATES[name])}
    if any(fresh.values()):
        demo_files |= {path for path in changed if _OTHER_FILES.fullmatch(posixpath.relpath(path, node.home))}
    if settings in changed:
        expected = fresh.get(_SETTINGS) or await services.images.read_default_file(container.image_id, settings)
        current = parse_settings(await services.read_file(container, settings) or b"", _SETTINGS)
        if container.environment.get("DISABLE_SECURITY_PLUGIN") == "true":  # early images write it to the file
            current.pop(_DISABLED, None)
        if current == parse_settings(expected or b"", _SETTINGS):
            demo_files.add(settings)
    return demo_files


async def check_demo_ca(services: Services, node: ComposeNode, container: Container, new_image: str) -> Finding | None:
    """Return a finding if the new image has a different demo CA, which prevents a rolling upgrade."""
    path = f"{node.config}/{_CA}"
    if container.find_mount(path) or container.environment.get("DISABLE_SECURITY_PLUGIN") == "true":
        return None
    content = await services.read_file(container, f"{node.config}/{_SETTINGS}") or b""
    settings = parse_settings(content, _SETTINGS) | list_settings(container.environment)
    if (
        settings.get(_DISABLED) == "true"
        or settings.get("plugins.security.ssl.transport.pemtrustedcas_filepath") != _CA
    ):
        return None
    if (image_id := await services.docker.find_image(new_image)) is None:
        return None
    new = (await _run_installer(services, node, container, image_id)).get(_CA, b"")
    if not has_different_public_key(await services.read_file(container, path) or b"", new):
        return None
    return make_blocker(
        node.service,
        "the new image has a different demo CA, so an upgraded node could not join the others",
        f"{_CA} has a different public key in {new_image}",
        "upgrade with --downtime, and give the new CA to clients that verify the nodes' certificates",
    )


def has_different_public_key(first: bytes, second: bytes) -> bool:
    """Return whether both inputs are certificates and their public keys differ.

    Only the keys are compared, because a CA that was renewed with the same key still works.
    """
    try:
        keys = [x509.load_pem_x509_certificate(pem).public_key() for pem in (first, second)]
    except ValueError:
        return False
    return keys[0] != keys[1]


async def _run_installer(
    services: Services, node: ComposeNode, container: Container, image_id: str
) -> dict[str, bytes]:
    """Run the demo installer and return the resulting settings file and certificates, by file name.

    These are the files that a new container would have. A missing file is returned as empty bytes.
    """
    if container.environment.get("DISABLE_INSTALL_DEMO_CONFIG") == "true":
        return {}
    settings = f"{node.config}/{_SETTINGS}"
    names = (_SETTINGS, *_CERTIFICATES)
    mounted = await services.read_file(container, settings) if container.find_mount(settings) else None
    output = await services.images.run_script(image_id, _INSTALL, node.home, node.config, *names, stdin=mounted or b"")
    return dict(zip(names, output.split(b"\0"), strict=False))
