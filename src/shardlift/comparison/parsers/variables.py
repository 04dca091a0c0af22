"""Detection of unresolved variables in a query file.

The user's client would substitute these variables, so such a request cannot be replayed as written.
"""

import re
from typing import Any

from shardlift.model.comparison import Query

VALUE_MAX = 200
"""The maximum length of a resolved variable value, so that a small file cannot expand into a huge one."""
PLACEHOLDER = r"\{\{[^{}\n]{1,200}\}\}|\$\{[\w.-]{1,80}\}"
"""The placeholder syntax of `.http` files, Jinja, the Kibana console and the shell."""

_PLACEHOLDER = re.compile(PLACEHOLDER)
_IN_PATH = re.compile(r"\{\{|\$[\w{(]")


def has_path_variable(text: str) -> bool:
    return bool(_IN_PATH.search(text))


def has_variable(query: Query) -> bool:
    """Return whether the URL or body contains a variable, ignoring Mustache templates that the engine renders."""
    if any(map(has_path_variable, (*query.indices, *query.endpoint))):
        return True
    rendered = {"template": {"source", "inline"}, "_simulate": {"pipeline"}}.get(query.endpoint[-1], set())
    return _has_placeholder([query.params, {key: value for key, value in query.body.items() if key not in rendered}])


def _has_placeholder(value: Any) -> bool:
    if isinstance(value, dict):  # the `collate` query of a phrase suggester is a template
        return any(_has_placeholder(key) or _has_placeholder(item) for key, item in value.items() if key != "collate")
    if isinstance(value, list):
        return any(map(_has_placeholder, value))
    return isinstance(value, str) and bool(_PLACEHOLDER.search(value))
