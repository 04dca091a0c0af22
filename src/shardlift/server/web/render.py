"""Template rendering. Each template provides a page's main content, and sets its `title` and tab `icon`."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup
from starlette.responses import HTMLResponse

from shardlift import __version__
from shardlift.server.web.views import nodes
from shardlift.server.web.views.buttons import button_of
from shardlift.server.web.views.cluster import with_cause
from shardlift.server.web.views.markup import drawn, rich
from shardlift.server.web.visitors import Visitor
from shardlift.summary import wording
from shardlift.summary.data import State
from shardlift.summary.phase import Phase
from shardlift.text.printed import printable
from shardlift.text.remedy import get_commands, split_at_commands

ASSETS = {"page.css": "text/css", "page.js": "text/javascript"}
# Renderings are shared between users, so their forms have no CSRF token. `page` and page.js insert it.
_NO_TOKEN = 'name="csrf" value=""'  # noqa: S105 - an empty field, not a secret
# For each state: the symbol in the tab title, and the color and shape of the tab icon.
_TABS = {
    State.TROUBLE: (
        "✖",
        "#bb2029",
        "M4 5.5L5.5 4 8 6.5 10.5 4 12 5.5 9.5 8 12 10.5 10.5 12 8 9.5 5.5 12 4 10.5 6.5 8z",
    ),
    State.NEEDS_OPERATOR: ("❗", "#cd7700", "M7 3h2v7H7zM7 11.5h2v2H7z"),
    State.RUNNING: ("▶", "#2355d8", "M5.5 4l7 4-7 4z"),
    State.WAITING: ("◷", "#59616d", "M7 3h2v5h4v2H7z"),
    State.UNKNOWN: ("", "#59616d", "M4 7h8v2H4z"),
    State.UPGRADABLE: ("✔", "#187545", "M8 3l4 4.5H9V13H7V7.5H4z"),
    State.OK: ("✔", "#187545", "M3 8.5L4.5 7 7 9.5 11.5 4.5 13 6 7 12.5z"),
}


@dataclass(frozen=True, slots=True)
class Shown:
    """The rendered main content of a page.

    `go` is a URL to redirect an open page to. `wall` hides the navigation bar and the footer.
    """

    title: str
    icon: State
    main: str
    go: str = ""
    wall: bool = False


@cache
def environment() -> Environment:
    made = Environment(
        loader=PackageLoader("shardlift.server.web"),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=StrictUndefined,
        finalize=drawn,
        auto_reload=False,
    )
    made.filters |= {name: getattr(wording, name) for name in ("sentence", "size", "part_of", "span", "when")}
    made.filters |= {"printable": printable, "rich": rich, "button": button_of, "with_cause": with_cause}
    made.filters |= {"split_at_commands": split_at_commands, "commands": get_commands}
    made.globals |= {"count": wording.count, "release": wording.release, "nouns": wording.NOUNS, "nodes": nodes}
    made.globals |= {"some": wording.some, "version": __version__, "Phase": Phase}
    return made


@cache
def asset(name: str) -> bytes:
    return resources.files("shardlift.server.web").joinpath("assets", name).read_bytes()


def icon(state: State) -> str:
    _, colour, shape = _TABS[state]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="8" fill="{colour}"/>'
        f'<path d="{shape}" fill="#fff"/></svg>'
    )


def shown(template: str, **values: Any) -> Shown:
    """Render a template as the main content of a page."""
    made = environment().get_template(template).make_module(values)
    state = State(getattr(made, "icon", State.UNKNOWN))
    title = f"{_TABS[state][0]} {printable(vars(made)['title'])} - Shardlift".strip()
    return Shown(title, state, str(made), wall=getattr(made, "wall", False))


def page(visitor: Visitor | None, part: Shown, *, status: int = 200, live: str = "") -> HTMLResponse:
    """Return a response with the complete HTML page. `live` is the URL of its event stream."""
    text = _around(part, visitor=visitor, live=live, style="")
    if visitor is not None:
        text = text.replace(_NO_TOKEN, f'name="csrf" value="{visitor.csrf}"')
    return HTMLResponse(text, status, headers={"Cache-Control": "no-store"})


def as_file(part: Shown) -> str:
    """Render the page as a self-contained HTML file."""
    return _around(part, visitor=None, live="", style=Markup(asset("page.css").decode()))  # noqa: S704  (our own file)


def download(text: str, name: str) -> HTMLResponse:
    return HTMLResponse(text, headers={"Content-Disposition": f'attachment; filename="{name}.html"'})


def _around(part: Shown, **values: Any) -> str:
    return environment().get_template("base.html").render(part=part, main=Markup(part.main), **values)  # noqa: S704  (rendered by us)
