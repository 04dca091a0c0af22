"""The manual of this version, which a wheel contains."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from shardlift.errors import NotFoundError

_PACKAGE = Path(__file__).parents[1]
_DIRECTORY = _PACKAGE / "docs" if (_PACKAGE / "docs").is_dir() else _PACKAGE.parents[1] / "docs"  # in a checkout
_HEADING = re.compile(r"(#+) (.+)")
_COMMENT = re.compile(r"^<!-- .* -->\n*", re.MULTILINE)  # they mark the generated lists


def remove_comments(text: str) -> str:
    return _COMMENT.sub("", text)


def pages() -> dict[str, str]:
    """Return the text of each page by its name, such as `rules/disk_room`."""
    files = {str(path.relative_to(_DIRECTORY).with_suffix("")): path for path in _DIRECTORY.rglob("*.md")}
    files.setdefault("changelog", _DIRECTORY.parent / "CHANGELOG.md")
    return {name: path.read_text("utf-8") for name, path in sorted(files.items())}


def find(known: dict[str, str], page: str) -> str:
    """Return a page, or its section behind `#`. Raises NotFoundError. `page` may be a path, such as `docs/hosts.md`."""
    path, mark, section = page.partition("#")
    name = path.removeprefix("../").removeprefix("docs/").removesuffix(".md").replace("CHANGELOG", "changelog")
    aliases = tomllib.loads((_DIRECTORY / "aliases.toml").read_text("utf-8"))
    name = aliases.get(name, name)
    name, _, section = aliases.get(f"{name}#{section}", f"{name}{mark}{section}").partition("#")
    text = known.get(name)
    if text is None:
        raise NotFoundError(f"page {name} not found", field="page", value=page, remedy="`shardlift docs` lists them")
    if not section:
        return text.rstrip()
    found = headings(text)
    for at, (line, level, title) in enumerate(found):
        if anchor(title) == section:
            end = next((later for later, deep, _ in found[at + 1 :] if deep <= level), None)
            return "\n".join(text.splitlines()[line:end]).rstrip()
    sections = ", ".join(anchor(title) for _, _, title in found[1:])
    raise NotFoundError(
        f"the page {name} has no section {section}", field="page", value=page, remedy=f"use: {sections}"
    )


def headings(text: str) -> list[tuple[int, int, str]]:
    """Return line, level and title of each heading. Comments in examples of code are none."""
    found, code = [], False
    for number, line in enumerate(text.splitlines()):
        code ^= line.lstrip().startswith("```")
        match = None if code else _HEADING.match(line)
        if match:
            found.append((number, len(match[1]), match[2].strip()))
    return found


def anchor(title: str) -> str:
    """Return the name of a section in links, as GitHub and GitLab form it."""
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
