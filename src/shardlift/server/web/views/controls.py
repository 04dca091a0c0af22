"""The web UI's words for the command-line options that remedies name.

Remedies are written once, for all interfaces. On a page, an option becomes the label of its field, or a whole command
if the web UI has no such field.
"""

import re
from collections.abc import Iterable, Sequence

from shardlift.messages.remedy import Remedy, get_commands

_CHECKBOXES = {
    "--backup-check": "Refuse unless every index is in a snapshot",
    "--canary": "Canary",
    "--downtime": "Full-cluster restart",
    "--here": "The nodes run on the server's machine",
    "--no-migrate-data": "The node is dead",
    "--no-rehearse": "Skip the rehearsal",
    "--no-snapshot": "Continue without taking a snapshot first",
    "--reboot": "Also reboot each host",
    "--replace": "Replace existing indices",
    "--ssh": "Manage the hosts over SSH",
    "--strategy in_place": "Stays on the node",
    "--system-indices": "Also rebuild system and plugin indices",
}
_CLEARED_CHECKBOXES = {"--no-canary": "Canary"}
_FIELDS = {
    "--api-key-file": "Key or token",
    "--ca": "Certificate authority (CA)",
    "--client-cert": "Client certificate and key",
    "--compose": "Project directory",
    "--fingerprint": "SHA-256 fingerprint",
    "--ignore-rule": "Ignored rules",
    "--indices": "Indices",
    "--node": "Node",
    "--on": "Sandbox host",
    "--queries": "Your own searches",
    "--rename": "New names",
    "--repository": "Snapshot repository",
    "--to": "Release",
    "--token-file": "Key or token",
    "--user": "Username",
}
_COMMANDS = {
    "--by-hand": "shardlift upgrade CLUSTER --to VERSION --by-hand",
    "--compose-env": "shardlift cluster adopt CLUSTER --compose DIRECTORY --compose-env NAME",
    "--downtime --by-hand": "shardlift upgrade CLUSTER --to VERSION --downtime --by-hand",
    "--force": "shardlift cluster forget CLUSTER --force",
    "--global-state": "shardlift snapshot restore CLUSTER SNAPSHOT --global-state",
    "--host-command": "shardlift upgrade CLUSTER --to VERSION --host-command COMMAND",
    "--insecure": "shardlift cluster adopt CLUSTER URL --insecure",
    "--rehearse": "shardlift check CLUSTER --to VERSION --rehearse",
    "--snapshot": "shardlift upgrade CLUSTER --to VERSION --snapshot",
    "--upgrade": "shardlift cluster role ENGINE --upgrade",
    "--via": "shardlift upgrade CLUSTER --to VERSION --via {}",
}
LABELS = frozenset({*_CHECKBOXES.values(), *_CLEARED_CHECKBOXES.values(), *_FIELDS.values()})

_CODE = re.compile(r"(`[^`]{1,10000}`)")
_VERB = r"\b(?P<verb>[Aa]dd|[Uu]se|omit) (?:the option )?"
_WITH_VALUE = r"--(?:ignore-rule|rename|repository|strategy|to|via) '?[\w*:.-]{0,200}[\w*]'?"
_WITH_PLACEHOLDER = r"--[a-z-]{2,30}(?: [A-Z]{3,20}@?)?"
_OPTION = re.compile(rf"(?:{_VERB})?(?<![\w'\"-])(?P<option>--downtime --by-hand|{_WITH_VALUE}|{_WITH_PLACEHOLDER})")


def name_controls(text: str, commands: Iterable[str] = ()) -> Remedy:
    """Replace the options in a remedy, except within its commands."""
    whole = [line for line in (*commands, *get_commands(text)) if line and not line.startswith("--")]
    parts = _CODE.split(text)
    for at, part in enumerate(parts):
        if not at % 2:
            parts[at] = _replace_options(part, sorted(whole, key=len, reverse=True))
        elif part.startswith("`--"):
            parts[at] = _replace_options(part.strip("`"), ())
    return Remedy("".join(parts), whole)


def _replace_options(text: str, commands: Sequence[str]) -> str:
    if command := next((line for line in commands if line in text), None):
        return command.join(_replace_options(part, commands) for part in text.split(command))
    return _OPTION.sub(_describe_option, text)


def _describe_option(match: re.Match[str]) -> str:
    verb, words = match["verb"] or "", match["option"]
    option, _, value = words.partition(" ")
    if command := _COMMANDS.get(words) or _COMMANDS.get(option):
        return _add_verb(verb, "omit" if verb == "omit" else "run", f"`{command.format(value or 'RELEASE')}`")
    if label := _CHECKBOXES.get(words) or _CHECKBOXES.get(option):
        return _add_verb(verb, "clear" if verb == "omit" else "select", f"“{label}”")
    if label := _CLEARED_CHECKBOXES.get(option):
        return _add_verb(verb, "clear", f"“{label}”")
    if label := _FIELDS.get(option):
        content = "" if not value or value.isupper() else f" set to {value}"
        return _add_verb(verb, "clear" if verb == "omit" else "use", f"“{label}”{content}")
    return match[0]


def _add_verb(original: str, verb: str, text: str) -> str:
    return f"{verb.capitalize() if original.istitle() else verb} {text}" if original else text
