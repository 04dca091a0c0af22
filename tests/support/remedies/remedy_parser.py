"""A parser that splits a remedy into its alternatives and extracts the requests of each."""

import json
import re
from dataclasses import dataclass, field
from typing import Any

RestRequest = tuple[str, str, Any]

_REQUEST = re.compile(r"\b(GET|PUT|POST|DELETE) /?([\w%.,*/?=&:~-]*[\w*])( (?=\{))?")
_OR = re.compile(r"[,;] or\b")


@dataclass
class RemedyOption:
    """One alternative in a remedy: its text and its requests, in order."""

    text: str = ""
    requests: list[RestRequest] = field(default_factory=list)

    @property
    def has_write_requests(self) -> bool:
        return any(method != "GET" for method, _, _ in self.requests)

    @property
    def has_deletion_warning(self) -> bool:
        return re.search(r"\bdeletes?\b", self.text) is not None


def parse_remedy_options(remedy: str) -> list[RemedyOption]:
    options, position = [RemedyOption()], 0
    while True:
        request = _REQUEST.search(remedy, position)
        first, *others = _OR.split(remedy[position : request.start() if request else None])
        options[-1].text += first
        options += [RemedyOption(text) for text in others]
        if request is None:
            return options
        body, position = json.JSONDecoder().raw_decode(remedy, request.end()) if request[3] else (None, request.end())
        options[-1].text += remedy[request.start() : position]
        options[-1].requests.append((request[1], f"/{request[2]}", body))


def extract_shell_commands(text: str) -> list[str]:
    """Return the shell commands in the text, which are enclosed in backticks."""
    return re.findall(r"`([^`]+)`", text)
