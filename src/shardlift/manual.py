"""Access to the user manual that is bundled in the wheel."""

import re
import tomllib
from itertools import pairwise
from pathlib import Path

lazy from markdown_it import MarkdownIt

from shardlift.errors import NotFoundError
from shardlift.messages.remedy import advise

_PACKAGE = Path(__file__).parent
_DIRECTORY = _PACKAGE / "docs" if (_PACKAGE / "docs").is_dir() else _PACKAGE.parents[1] / "docs"  # in a checkout
_PATH_PREFIX = re.compile(r"^(?:\.\./)*(?:docs/)?")
_COMMENT = re.compile(r"^ *<!--.*--> *$\n*", re.MULTILINE)  # markers for tests and generators


def load_manual_pages() -> dict[str, str]:
    """Return the text of every manual page without its comments, keyed by a name such as `dev/tests`."""
    files = {str(path.relative_to(_DIRECTORY).with_suffix("")): path for path in _DIRECTORY.rglob("*.md")}
    files.setdefault("changelog", _DIRECTORY.parent / "CHANGELOG.md")
    return {name: _COMMENT.sub("", path.read_text("utf-8")) for name, path in sorted(files.items())}


def load_table_of_contents(pages: dict[str, str]) -> dict[str, dict[str, str]]:
    """Return the titles of the pages for operators, by topic and page name, in reading order."""
    topics = tomllib.loads((_DIRECTORY / "contents.toml").read_text("utf-8"))
    return {topic: {name: parse_title(pages[name]) for name in names.split()} for topic, names in topics.items()}


def parse_title(text: str) -> str:
    return text.partition("\n")[0].removeprefix("# ")


def resolve_page(page: str) -> tuple[str, str]:
    """Return the name of a page, and the section after `#`, if any. `page` may be a path such as `docs/hosts.md`."""
    path, _, section = page.partition("#")
    return _PATH_PREFIX.sub("", path).removesuffix(".md").replace("CHANGELOG", "changelog"), section


def locate_page(known: dict[str, str], page: str) -> str:
    """Return `page`, or else the place of the only section with that name, such as `hosts#rehearsal` for `rehearsal`.

    Raises NotFoundError if several pages have such a section.
    """
    name, section = resolve_page(page)
    if name in known and (not section or section in _list_anchors(known[name])):
        return page
    anchor = section or name
    places = [
        f"{other}#{anchor}" for other, text in known.items() if "/" not in other and anchor in _list_anchors(text)
    ]
    if len(places) > 1:
        raise NotFoundError(
            f"several pages have the section {anchor}", field="page", value=page, remedy=f"use: {', '.join(places)}"
        )
    return places[0] if places else page


def _list_anchors(text: str) -> list[str]:
    return [make_heading_anchor(title) for _, _, title in parse_headings(text)]


def get_manual_text(known: dict[str, str], page: str) -> str:
    """Return a manual page, or only the section named after `#`. Raises NotFoundError."""
    name, section = resolve_page(page)
    text = known.get(name)
    if text is None:
        raise NotFoundError(
            f"page {name} not found", field="page", value=page, remedy=advise("list the pages with `shardlift docs`")
        )
    if not section:
        return text.rstrip()
    headings = parse_headings(text)
    for at, (line, level, title) in enumerate(headings):
        if make_heading_anchor(title) == section:
            end = next((later for later, deep, _ in headings[at + 1 :] if deep <= level), None)
            return "\n".join(text.splitlines()[line:end]).rstrip()
    sections = ", ".join(_list_anchors(text)[1:])
    raise NotFoundError(
        f"the page {name} has no section {section}", field="page", value=page, remedy=f"use: {sections}"
    )


def parse_headings(text: str) -> list[tuple[int, int, str]]:
    """Return the line number, level and title of each Markdown heading, ignoring code blocks."""
    tokens = MarkdownIt().disable("inline").parse(text)
    return [
        (token.map[0], len(token.markup), title.content)
        for token, title in pairwise(tokens)
        if token.type == "heading_open" and token.map
    ]


def make_heading_anchor(title: str) -> str:
    """Convert a heading to its link anchor, as GitHub and GitLab do."""
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
