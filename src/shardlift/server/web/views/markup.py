"""Conversion of plain text to HTML."""

# ruff: noqa: S704  # all templates are our own, and escape their inputs

import re
from datetime import UTC, datetime

from markupsafe import Markup, escape

from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import Remedy
from shardlift.server.web.views.controls import name_controls
from shardlift.summary.wording import Message, NodeName, Part, Quantity, StructuredText, Time

# A backtick within a word, or after a quotation mark, belongs to a name.
_CODE = re.compile(r"(?<![\w;])`([^`]+)`")
# Link only to vendor sites, so that a node name cannot be used to inject a link.
_LINK = re.compile(
    r"https://(?:(?:www\.|docs\.)?(?:elastic\.co|opensearch\.org)|github\.com/(?:elastic|opensearch-project))"
    r"(?:/(?!\.)[\w.#%=?+~-]*[\w#%=?+~-])+/?"
)


def sanitize_template_value(value: object) -> object:
    """Make a possibly untrusted value safe to display in a template.

    For example, a Unicode bidirectional control character in a name must not reverse the text that follows it.
    """
    if isinstance(value, StructuredText):
        return Markup().join(map(_render_part, value.parts))
    return value if isinstance(value, Markup) else to_printable(value)


def _render_part(part: Part) -> str:
    match part:
        case NodeName(name):
            return Markup('<span class="nb">{}</span>').format(to_printable(name))
        case Message(content):
            return render_message_html(name_controls(content) if isinstance(content, Remedy) else content)
        case Quantity(content):
            return Markup(re.sub(r"(\d) ", r"\1&nbsp;", str(escape(content))))
        case Time(at, form, utc):  # page.js converts it to the user's time zone
            return Markup('<time datetime="{0}" data-at="{0}" data-form="{1}">{2}</time>').format(
                format_iso_seconds(at), form, utc
            )
    return to_printable(part)


def render_message_html(message: object) -> Markup:
    """Render a message as HTML, with commands as code and vendor URLs as links."""
    linked = _LINK.sub(r'<a href="\g<0>" rel="noreferrer">\g<0></a>', str(escape(to_printable(message))))
    return Markup(_CODE.sub(r"<code>\1</code>", linked))


def format_iso_seconds(at: datetime) -> str:
    return at.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
