"""Generate the manual's lists of commands, settings, rules, known issues, API endpoints and errors from the code.

Each list replaces the text between `<!-- generated: NAME -->` and `<!-- end -->` in a page.
"""

import inspect
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

from fastapi.routing import APIRoute

from shardlift import errors
from shardlift.access.permissions import AccessLevel, get_required_permission
from shardlift.cli.help.pages import describe_parameters, format_usage
from shardlift.cli.main import COMMANDS, load_command
from shardlift.config.settings import Settings
from shardlift.emulator import control, faults
from shardlift.planning.rules.registry import RULES
from shardlift.planning.rules.scope import RuleStage
from shardlift.releases.known_issues import load_known_issues
from shardlift.server import errors as http_errors
from shardlift.server import native

DOCS = Path(__file__).parents[1] / "docs"
_GENERATED = re.compile(r"(<!-- generated: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
_COLUMNS = 120
_STAGES = {
    "before the task": RuleStage.PLAN,
    "before each node": RuleStage.NODE,
    "when ordering the nodes": RuleStage.BATCHES,
}
_CALLERS = {AccessLevel.PROJECT: "project key", AccessLevel.ADMINISTRATOR: "administrator", AccessLevel.OWNER: "owner"}


def format_table(head: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> Iterator[str]:
    yield f"| {' | '.join(head)} |"
    yield "|---" * len(head) + "|"
    for row in rows:
        yield "| " + " | ".join(str(cell).replace("|", r"\|") for cell in row) + " |"


def wrap_paragraph(text: str) -> list[str]:
    """Return the lines of a paragraph, and the empty line that ends it."""
    return [*textwrap.wrap(" ".join(text.split()), _COLUMNS, break_long_words=False, break_on_hyphens=False), ""]


def extract_summary(text: str | None) -> str:
    """Return the first paragraph of a docstring as one line."""
    return " ".join(inspect.cleandoc(text or "").partition("\n\n")[0].split())


def list_leaf_commands() -> dict[str, Any]:
    """Return every leaf command by its full name, such as `task show`."""

    def walk_commands(path: str, command: Any) -> Iterator[tuple[str, Any]]:
        if not hasattr(command, "commands"):
            yield path, command
        for name, subcommand in getattr(command, "commands", {}).items():
            yield from walk_commands(f"{path} {name}", subcommand)

    return dict(leaf for name in COMMANDS for leaf in walk_commands(name, load_command(name)))


def commands() -> Iterator[str]:
    for path, command in list_leaf_commands().items():
        yield f"### {path}\n"
        yield f"`{format_usage(path, command)}`\n"
        yield from wrap_paragraph(command.help)
        groups = describe_parameters(path, command).values()
        rows = [(f"`{label}`", text) for group in groups for label, text in group if label != "--json"]
        if rows:
            yield from format_table(("Argument or option", "Description"), rows)
            yield ""


def settings() -> Iterator[str]:
    def format_default(field: Any) -> str:
        if field.default_factory is not None:
            return "[see below](#state-directory)"
        return f"`{str(field.default).removesuffix('.0')}`" if field.default != "" else "empty"

    rows = (
        (f"`SHARDLIFT_{name.upper()}`", format_default(field), field.description)
        for name, field in Settings.model_fields.items()
    )
    return format_table(("Variable", "Default", "Description"), rows)


def rules() -> Iterator[str]:
    for rule in sorted(RULES, key=lambda item: item.id):
        *earlier, last = (label for label, stage in _STAGES.items() if stage in rule.stages)
        when = f"{', '.join(earlier)} and {last}" if earlier else last
        text = f"{inspect.getdoc(rule.check)} *Checked {when}.*"
        if rule.ignorable:
            text += f" *You can [ignore](#ignoring-a-rule) {rule.ignorable}.*"
        # Docstrings refer to the manual with a command. Convert those references to links.
        text = re.sub(r"`shardlift\sdocs\s([\w-]+)#([\w-]+)`", r"[\1.md](\1.md#\2)", text)
        text = re.sub(r"`shardlift\sdocs\s([\w-]+)`", r"[\1.md](\1.md)", text)
        yield f"### {rule.id}"
        # The first sentence states the requirement, and stays with the paragraph that explains it.
        for paragraph in text.replace("\n\n", " ", 1).split("\n\n"):
            yield from wrap_paragraph(paragraph)


def known_issues() -> Iterator[str]:
    rows = []
    for issue in sorted(load_known_issues(), key=lambda item: (item.engine, item.target)):
        conditions = [f"`{condition}`" for condition in issue.conditions]
        if issue.running:
            conditions.append(f"running ≥ {issue.running[0]}, < {issue.running[1]}")
        target = f"{issue.engine} ≥ {issue.target[0]}, < {issue.target[1]}"
        result = "blocks" if issue.blocks or issue.harms else "warns"
        if issue.shown_by:
            result += f" with `{issue.shown_by}`, otherwise warns"
        rows.append((target, "; ".join(conditions), f"{issue.what} ([source]({issue.source}))", result))
    return format_table(("Target", "Only with", "Issue", "Check"), rows)


def calls() -> Iterator[str]:
    routers = (*(import_module(name).router for name in native.ROUTE_MODULES), faults.router, control.router)
    routes = (route for router in routers for route in router.routes if isinstance(route, APIRoute))
    rows = (
        (
            f"`{method} {route.path.removeprefix('/api/v1')}`",
            route.summary,
            _CALLERS.get(get_required_permission(route.endpoint).level, "any key"),
        )
        for route in sorted(routes, key=lambda route: route.path)
        for method in route.methods or ()
        if route.include_in_schema
    )
    return format_table(("Endpoint", "Description", "Permission"), rows)


def error_kinds() -> Iterator[str]:
    kinds = {
        kind.code: kind
        for kind in reversed(vars(errors).values())  # if two classes share a code, use the base class
        if isinstance(kind, type) and issubclass(kind, errors.ShardliftError)
    }
    rows = (
        (f"`{code}`", kind.exit_code, http_errors.to_native_error(kind("")).spec.status, extract_summary(kind.__doc__))
        for code, kind in sorted(kinds.items(), key=lambda item: (item[1].exit_code, item[0]))
    )
    return format_table(("`error`", "Exit code", "HTTP status", "Description"), rows)


def css_errors() -> Iterator[str]:
    statuses: dict[tuple[str, str], set[int]] = {}
    for row in vars(http_errors).values():
        if isinstance(row, http_errors.ErrorSpec):
            statuses.setdefault((row.code, row.text), set()).add(row.status)
    rows = (
        (f"`{code}`", ", ".join(map(str, sorted(status_codes))), text)
        for (code, text), status_codes in sorted(statuses.items())
    )
    return format_table(("`error_code`", "HTTP status", "`error_msg` prefix"), rows)


LISTS: dict[str, Callable[[], Iterator[str]]] = {
    generator.__name__.replace("_", "-"): generator
    for generator in (commands, settings, rules, known_issues, calls, error_kinds, css_errors)
}


def regenerate_lists(text: str) -> str:
    """Return the page with its lists regenerated."""
    return _GENERATED.sub(
        lambda match: "\n".join((match[1], *LISTS[match[2]](), match[3])).replace("\n\n\n", "\n"), text
    )


def main() -> None:
    for page in sorted(DOCS.glob("*.md")):
        old = page.read_text("utf-8")
        if (new := regenerate_lists(old)) != old:
            page.write_text(new, "utf-8")
            print(f"docs/{page.name}: updated")


if __name__ == "__main__":
    main()
