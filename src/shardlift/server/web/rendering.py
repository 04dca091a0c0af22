"""Template rendering. Each template provides a page's main content, and sets its `title` and tab `icon`."""

from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup
from starlette.responses import HTMLResponse

from shardlift import __version__
from shardlift.messages import rebuilds
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import get_commands, split_at_commands
from shardlift.messages.scripts import format_script
from shardlift.server.web.views import nodes
from shardlift.server.web.views.buttons import build_button
from shardlift.server.web.views.cluster import highlight_cause
from shardlift.server.web.views.controls import name_controls
from shardlift.server.web.views.markup import render_message_html, sanitize_template_value
from shardlift.server.web.visitors import Visitor
from shardlift.summary import wording
from shardlift.summary.data import SummaryState
from shardlift.summary.phase import Phase

ASSETS = {"page.css": "text/css", "page.js": "text/javascript"}
# Renderings are shared between users, so their forms have no CSRF token. `render_full_page` and page.js insert it.
_NO_TOKEN = 'name="csrf" value=""'  # noqa: S105 - an empty field, not a secret
# For each state: the symbol in the tab title, and the color and shape of the tab icon.
_TABS = {
    SummaryState.TROUBLE: (
        "✖",
        "#bb2029",
        "M4 5.5L5.5 4 8 6.5 10.5 4 12 5.5 9.5 8 12 10.5 10.5 12 8 9.5 5.5 12 4 10.5 6.5 8z",
    ),
    SummaryState.NEEDS_OPERATOR: ("❗", "#cd7700", "M7 3h2v7H7zM7 11.5h2v2H7z"),
    SummaryState.RUNNING: ("▶", "#2355d8", "M5.5 4l7 4-7 4z"),
    SummaryState.WAITING: ("◷", "#59616d", "M7 3h2v5h4v2H7z"),
    SummaryState.UNKNOWN: ("", "#59616d", "M4 7h8v2H4z"),
    SummaryState.UPGRADABLE: ("✔", "#187545", "M8 3l4 4.5H9V13H7V7.5H4z"),
    SummaryState.OK: ("✔", "#187545", "M3 8.5L4.5 7 7 9.5 11.5 4.5 13 6 7 12.5z"),
}


@dataclass(frozen=True, slots=True)
class PageContent:
    """The rendered main content of a page.

    If `redirect_url` is set, browsers that have the page open navigate to that URL. If `wall` is true, the page is a
    wall display, which has no navigation bar or footer.
    """

    title: str
    icon: SummaryState
    main: str
    redirect_url: str = ""
    wall: bool = False


@cache
def get_template_environment() -> Environment:
    env = Environment(
        loader=PackageLoader("shardlift.server.web"),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=StrictUndefined,
        finalize=sanitize_template_value,
        auto_reload=False,
    )
    env.filters |= {
        "sentence": wording.to_sentence,
        "size": wording.format_bytes,
        "byte_progress": wording.format_byte_progress,
        "timespan": wording.format_timespan,
        "timestamp": wording.format_time,
    }
    env.filters |= {
        "printable": to_printable,
        "message_html": render_message_html,
        "name_controls": name_controls,
        "button": build_button,
        "highlight_cause": highlight_cause,
    }
    env.filters |= {"split_at_commands": split_at_commands, "commands": get_commands, "script": format_script}
    env.globals |= {
        "count": wording.format_count,
        "release": wording.format_engine_version,
        "nouns": wording.NOUNS,
        "nodes": nodes,
        "rebuilds": rebuilds,
    }
    env.globals |= {"format_names": wording.format_node_list, "version": __version__, "Phase": Phase}
    return env


@cache
def load_asset(name: str) -> bytes:
    return resources.files("shardlift.server.web").joinpath("assets", name).read_bytes()


def render_icon(state: SummaryState) -> str:
    _, color, shape = _TABS[state]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="8" fill="{color}"/>'
        f'<path d="{shape}" fill="#fff"/></svg>'
    )


def render_content(template: str, **values: Any) -> PageContent:
    """Render a template as the main content of a page."""
    module = get_template_environment().get_template(template).make_module(values)
    state = SummaryState(getattr(module, "icon", SummaryState.UNKNOWN))
    title = f"{_TABS[state][0]} {to_printable(vars(module)['title'])} - Shardlift".strip()
    return PageContent(title, state, str(module), wall=getattr(module, "wall", False))


def render_full_page(
    visitor: Visitor | None, content: PageContent, *, status: int = 200, live: str = ""
) -> HTMLResponse:
    """Return a response with the complete HTML page. `live` is the URL of its event stream."""
    text = _render_layout(content, visitor=visitor, live=live, style="")
    if visitor is not None:
        text = text.replace(_NO_TOKEN, f'name="csrf" value="{visitor.csrf}"')
    return HTMLResponse(text, status, headers={"Cache-Control": "no-store"})


def render_standalone_html(content: PageContent) -> str:
    """Render the page as a self-contained HTML file."""
    return _render_layout(content, visitor=None, live="", style=Markup(load_asset("page.css").decode()))  # noqa: S704  (our own file)


def make_download_response(text: str, name: str) -> HTMLResponse:
    return HTMLResponse(text, headers={"Content-Disposition": f'attachment; filename="{name}.html"'})


def _render_layout(content: PageContent, **values: Any) -> str:
    template = get_template_environment().get_template("base.html")
    return template.render(content=content, main=Markup(content.main), **values)  # noqa: S704  (rendered by us)
