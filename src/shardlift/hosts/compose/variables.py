"""Detection of service variables that can only have come from the user's shell. Performs no I/O."""

import json
import re
from collections.abc import Collection, Iterable

from shardlift.hosts.compose.invocation import INHERITED_VARIABLES
from shardlift.messages.formatting import format_names
from shardlift.model.access import ComposeProject

# Anything else after a `$` could be part of a password, and must not be printed.
_REFERENCE = re.compile(r"\$\{([A-Za-z_]\w{0,200})|(?<!\w)\$([A-Z_][A-Z0-9_]{0,200})\b")


def parse_env_file(text: str) -> dict[str, str]:
    """Map each variable name to its raw value. Quoting and interpolation are left to Compose."""
    entries = {}
    for line in text.removeprefix("\ufeff").splitlines():
        name, *value = re.split(r"[=:]", line.strip().removeprefix("export "), maxsplit=1)
        if value and not name.startswith("#"):
            entries[name.strip()] = value[0]
    return entries


def list_references(definition: object) -> set[str]:
    """Return the names of the variables referenced in a part of a Compose file."""
    text = json.dumps(definition).replace("$$", "")
    return {braced or plain for braced, plain in _REFERENCE.findall(text)}


def list_missing_variables(names: Iterable[str], env_files: Iterable[str], project: ComposeProject) -> list[str]:
    """Return the variables in `names` that are not defined.

    If a variable's value refers to other variables, those are checked recursively.
    """
    defined = {name: value for text in env_files for name, value in parse_env_file(text).items()}
    seen = {*project.variables, *INHERITED_VARIABLES}
    pending = set(names)
    missing = []
    while pending := pending - seen:
        seen.add(name := pending.pop())
        references = list_references(defined.get(name))
        if name not in defined or name in references:
            missing.append(name)
        pending |= references
    return sorted(missing)


def advise_setting_variables(names: Collection[str], project: ComposeProject) -> str:
    """Return advice on how to provide missing variables.

    The suggested options include the stored variables, because adopting the project again replaces them.
    """
    options = " ".join(f"--compose-env {name}" for name in sorted({*names, *project.variables}))
    file = project.env_files[-1] if project.env_files else ".env"
    return (
        f"Shardlift ignores your shell's variables. Set {format_names(sorted(names))} in {file}, "
        "or export the values and "
        f"repeat `cluster adopt` with {options}"
    )
