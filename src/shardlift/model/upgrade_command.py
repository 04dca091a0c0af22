"""The `shardlift upgrade` command for a request."""

import shlex
from collections.abc import Iterator, Mapping
from typing import Any

from shardlift.messages.quoting import command
from shardlift.model.policy import POLICY_OPTIONS, select_set_options
from shardlift.model.requests import RULE_FLAGS

_FLAGS = (*RULE_FLAGS, "snapshot", "reindex", "system_indices")


def format_upgrade_command(ref: str, body: Mapping[str, Any], extra_flag: str) -> str:
    """Return the command that matches a request body, with one extra flag appended."""
    valued = [
        *(("--via", via) for via in body["via"]),
        ("--strategy", body["strategy"]),
        ("--repository", body.get("repository")),
        ("--batch-size", body["batch_size"] > 1 and body["batch_size"]),
        *(("--ignore-rule", rule) for rule in body.get("ignore_rules", ())),
    ]
    flags = {
        "--no-rehearse": body["rehearse"] is False,
        "--no-snapshot": body.get("snapshot") is False,
        **{f"--{name.replace('_', '-')}": body.get(name) for name in _FLAGS},
    }
    words = (
        command("shardlift upgrade {} --to {}", ref, body["image"]),
        *(command(option + " {}", value) for option, value in valued if value),
        *_format_policy_options(body["policy"]),
        *(flag for flag, on in flags.items() if on),
        extra_flag,
    )
    return " ".join(words)


def _format_policy_options(policy: Mapping[str, Any]) -> Iterator[str]:
    for name, value in select_set_options(policy).items():
        flag = POLICY_OPTIONS[name].flag
        if value is True:
            yield flag
        else:
            yield from (command(flag + " {}", argument) for argument in _list_arguments(name, value))
    if policy.get("canary") is False:  # its default depends on the cluster
        yield "--no-canary"


def _list_arguments(name: str, value: Any) -> list[object]:
    """Return one argument for each time that the option is repeated."""
    if name == "host_command":
        return [shlex.join(value)]
    if isinstance(value, Mapping):
        return [f"{key}={item}" for key, item in value.items()]
    return list(value) if isinstance(value, list | tuple) else [value]
