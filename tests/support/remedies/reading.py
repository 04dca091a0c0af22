"""A parser that splits a remedy into its alternatives and extracts the requests of each."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any

Ask = tuple[str, str, Any]

_REQUEST = re.compile(r"\b(GET|PUT|POST|DELETE) /?([\w%.,*/?=&:~-]*[\w*])( (?=\{))?")
_OR = re.compile(r"[,;] or\b")


@dataclass
class Way:
    """One alternative in a remedy: its text and its requests, in order."""

    text: str = ""
    requests: list[Ask] = field(default_factory=list)

    @property
    def changes(self) -> bool:
        return any(method != "GET" for method, _, _ in self.requests)

    @property
    def admits_loss(self) -> bool:
        return re.search(r"\bdeletes?\b", self.text) is not None


def ways(remedy: str) -> list[Way]:
    found, at = [Way()], 0
    while True:
        request = _REQUEST.search(remedy, at)
        words, *others = _OR.split(remedy[at : request.start() if request else None])
        found[-1].text += words
        found += [Way(text) for text in others]
        if request is None:
            return found
        body, at = json.JSONDecoder().raw_decode(remedy, request.end()) if request[3] else (None, request.end())
        found[-1].text += remedy[request.start() : at]
        found[-1].requests.append((request[1], f"/{request[2]}", body))


def commands(text: str) -> list[str]:
    """Return the shell commands in the text, which are enclosed in backticks."""
    return re.findall(r"`([^`]+)`", text)
