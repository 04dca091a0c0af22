"""The `shardlift upgrade` command for a request."""

import shlex
from collections.abc import Mapping
from typing import Any

from shardlift.messages.quoting import command
from shardlift.model.requests import RULE_FLAGS

_FLAGS = (*RULE_FLAGS, "snapshot", "reindex", "system_indices")


def format_upgrade_command(ref: str, body: Mapping[str, Any], extra_flag: str) -> str:
    """Return the command that matches a request body, with one extra flag appended."""
    policy = body["policy"]
    valued = [
        *(("--via", via) for via in body["via"]),
        ("--strategy", body["strategy"]),
        ("--repository", body.get("repository")),
        ("--batch-size", body["batch_size"] > 1 and body["batch_size"]),
        *(("--gate", f"{name}={value}") for name, value in (policy.get("gates") or {}).items()),
        *(("--window", window) for window in policy.get("windows", ())),
        *(("--ignore-rule", rule) for rule in body.get("ignore_rules", ())),
        ("--host-command", shlex.join(policy.get("host_command", ()))),
    ]
    flags = {
        "--downtime": policy.get("downtime"),
        "--canary": policy["canary"],
        "--no-canary": policy["canary"] is False,
        "--no-rehearse": body["rehearse"] is False,
        "--no-snapshot": body.get("snapshot") is False,
        "--by-hand": policy.get("by_hand"),
        **{f"--{name.replace('_', '-')}": body.get(name) for name in _FLAGS},
    }
    given = [(option, value) for option, value in valued if value]
    arguments = (*(f"{option} {{}}" for option, _ in given), *(flag for flag, on in flags.items() if on), extra_flag)
    return command(
        "shardlift upgrade {} --to {} " + " ".join(arguments), ref, body["image"], *(value for _, value in given)
    )
