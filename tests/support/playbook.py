"""The default commands of the example playbook, rendered without Ansible."""

import shlex
from pathlib import Path

from jinja2 import StrictUndefined, Template
from ruamel.yaml import YAML

_PLAYBOOK = Path(__file__).parents[2] / "docs" / "examples" / "upgrade.yml"


def build_playbook_command(action: str, version: str = "3.4.0") -> str:
    (play,) = YAML(typ="safe").load(_PLAYBOOK.read_text())
    template = Template(play["vars"]["usual"][action], undefined=StrictUndefined)
    script = template.render(play["vars"], engine="opensearch", version=version)
    environment = (f"{name}={value}" for name, value in play["tasks"][0]["environment"].items())
    return shlex.join(("sudo", "env", *environment, "bash", "-ec", script))
