"""Web UI routes for the help page and the bundled manual."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Sequence
from functools import cache

from fastapi import APIRouter
from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup
from starlette.responses import HTMLResponse

from shardlift.access.rights import Right, serves
from shardlift.config.manual import anchor, find, headings, pages, remove_comments
from shardlift.server.web.render import page, shown
from shardlift.server.web.visitors import Visit

router = APIRouter()

_read_pages = cache(pages)
_MARKDOWN = MarkdownIt("commonmark", {"html": False}).enable("table")


@router.get("/help")
@serves(Right.SEE)
async def show_help(visit: Visit) -> HTMLResponse:
    titles = {name: headings(text)[0][2] for name, text in _read_pages().items() if "/" not in name}
    return page(visit, shown("help.html", pages=sorted(titles.items(), key=lambda one: one[1])))


@router.get("/help/{name:path}")
@serves(Right.SEE)
async def show_manual_page(visit: Visit, name: str) -> HTMLResponse:
    """Render a page of the manual. The name is only a lookup key, and is never used in a file path."""
    known = _read_pages()
    text = remove_comments(find(known, name.partition("#")[0]))
    tokens = _MARKDOWN.parse(text)
    for at, token in enumerate(tokens):
        if token.type == "heading_open":
            token.attrSet("id", anchor(tokens[at + 1].content))
        token.attrs.pop("style", None)  # the CSP forbids inline styles, such as column alignment
        token.children = token.children and list(_adapt_links(token.children, name, list(known)))
    body = Markup(_MARKDOWN.renderer.render(tokens, _MARKDOWN.options, {}))  # noqa: S704 - the renderer escapes HTML
    return page(visit, shown("manual.html", heading=headings(text)[0][2], body=body))


def _adapt_links(tokens: Sequence[Token], name: str, names: Sequence[str]) -> Iterator[Token]:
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
