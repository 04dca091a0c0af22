"""Web UI routes for the help page and the bundled manual."""

import posixpath
from collections.abc import Iterator, Sequence
from functools import cache

from fastapi import APIRouter
from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup
from starlette.responses import HTMLResponse

from shardlift.access.permissions import Permission, authorize_as
from shardlift.manual import (
    get_manual_text,
    load_manual_pages,
    load_table_of_contents,
    make_heading_anchor,
    parse_title,
    resolve_page,
)
from shardlift.server.web.rendering import render_content, render_full_page
from shardlift.server.web.visitors import VisitorDep

router = APIRouter()

_read_pages = cache(load_manual_pages)
_MARKDOWN = MarkdownIt("commonmark", {"html": False}).enable("table")


@router.get("/help")
@authorize_as(Permission.SEE)
async def show_help(visit: VisitorDep) -> HTMLResponse:
    return render_full_page(visit, render_content("help.html", topics=load_table_of_contents(_read_pages())))


@router.get("/help/{name:path}")
@authorize_as(Permission.SEE)
async def show_manual_page(visit: VisitorDep, name: str) -> HTMLResponse:
    """Render a page of the manual. The name is only a lookup key, and is never used in a file path."""
    manual = _read_pages()
    name, _ = resolve_page(name)
    text = get_manual_text(manual, name)
    tokens = _MARKDOWN.parse(text)
    for index, token in enumerate(tokens):
        if token.type == "heading_open":
            token.attrSet("id", make_heading_anchor(tokens[index + 1].content))
        token.attrs.pop("style", None)  # the CSP forbids inline styles, such as column alignment
        token.children = token.children and list(_rewrite_links(token.children, name, list(manual)))
    body = Markup(_MARKDOWN.renderer.render(tokens, _MARKDOWN.options, {}))  # noqa: S704 - the renderer escapes HTML
    return render_full_page(visit, render_content("manual.html", heading=parse_title(text), body=body))


def _rewrite_links(tokens: Sequence[Token], name: str, names: Sequence[str]) -> Iterator[Token]:
    """Rewrite manual links to web UI URLs. Images and links to other files are reduced to their text."""
    is_kept = True
    for token in tokens:
        if token.type == "link_open":
            url = _resolve_link(str(token.attrs["href"]), name, names)
            is_kept = url is not None
            token.attrSet("href", url or "")
        if token.type == "image":
            yield Token("text", "", 0, content=token.content)
        elif is_kept or token.type not in {"link_open", "link_close"}:
            yield token


def _resolve_link(url: str, name: str, names: Sequence[str]) -> str | None:
    if url.startswith(("#", "https://")):
        return url
    path, mark, section = url.partition("#")
    target = posixpath.normpath(posixpath.join(posixpath.dirname(name), path)).removesuffix(".md")
    target = "changelog" if target.endswith("CHANGELOG") else target.removeprefix("docs/")
    return f"/help/{target}{mark}{section}" if target in names else None
