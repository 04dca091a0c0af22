"""Form handling. A rejected form keeps its values and shows each error next to its field."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from starlette.responses import HTMLResponse

from shardlift.errors import RefusedError, ShardliftError, UsageError
from shardlift.messages.remedy import get_commands
from shardlift.model import Finding, Policy
from shardlift.model.policy import POLICY_OPTIONS
from shardlift.server.audit import ERROR_CODE_KEY
from shardlift.server.errors import to_native_error
from shardlift.server.web.rendering import render_content, render_full_page
from shardlift.server.web.views.controls import name_controls
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.views.markup import render_message_html
from shardlift.server.web.visitors import Visitor
from shardlift.service.tasks.policies import parse_policy
from shardlift.summary.wording import to_sentence

POLICY_CHECKBOXES = tuple(name for name in POLICY_OPTIONS if getattr(Policy(), name) is False and name != "by_hand")
"""The policy's Boolean fields, each a checkbox of the same name. The cluster's type decides `by_hand`."""


@dataclass(slots=True)
class Form:
    """The submitted values and validation errors of a form.

    `errors` is keyed by field name. `problem` and `findings` describe an error that belongs to no field. `status` is
    the HTTP status of the response.
    """

    values: Mapping[str, str]
    errors: dict[str, str] = field(default_factory=dict)
    problem: str = ""
    findings: tuple[Finding, ...] = ()
    status: int = 200

    def __getitem__(self, name: str) -> str:
        return self.values.get(name, "").strip()

    def add_error(self, visit: Visitor, error: ShardliftError, *names: str, **other: str) -> None:
        """Add an error to the form.

        If the error refers to a field listed in `names`, it is attached to that field. Otherwise, it applies to the
        whole form. Keyword arguments map field names in service errors to form field names.
        """
        api_error = to_native_error(error)
        field_name = (error.field or "").lstrip("-").replace("-", "_").lower()
        self.status, visit.request.scope[ERROR_CODE_KEY] = api_error.spec.status, api_error.spec.code
        self.findings = error.findings if isinstance(error, RefusedError) else ()
        message: str = name_controls(str(api_error.extra["message"]))
        remedy = "" if self.findings else api_error.extra.get("remedy")
        name = other.get(field_name, field_name if field_name in names else "")
        message = message.removeprefix(f"{error.field}: ") if name else message
        if (
            name
            and (rest := message.removeprefix(f"{error.field} ")) != message
            and not rest.startswith(str(error.value))
        ):
            message = f"it {rest}"
        if not name:
            message = f"Error: {message}"  # it may start with a name, which must not be capitalized
        advice = to_sentence(name_controls(str(remedy), get_commands(error.remedy))) if remedy else ""
        markup = render_message_html(f"{to_sentence(message)} {advice}".strip())
        if name:
            self.errors[name] = markup
        else:
            self.problem = markup

    def render_page(self, visit: Visitor, template: str, **values: object) -> HTMLResponse:
        """Render a template with this form, using the form's HTTP status for the response."""
        return render_full_page(visit, render_content(template, form=self, **values), status=self.status)

    def require_name_confirmation(self, name: str) -> None:
        """Raise UsageError unless the user typed the given name as confirmation."""
        if self["confirm"] != name:
            raise UsageError(f"the cluster's name is {name}", field="confirm", remedy="type this name to confirm")

    def require_confirmation(self) -> None:
        """Raise UsageError unless the user selected the confirmation checkbox."""
        if self["sure"] != "yes":
            raise UsageError("this overrides your own policy", field="sure", remedy="select the checkbox to confirm")

    @property
    def windows(self) -> list[str]:
        return [window.strip() for window in self["window"].split(";") if window.strip()]

    @property
    def confirmed_indices(self) -> tuple[str, ...]:
        """The old indices that the page has shown. An index name cannot contain a space."""
        return tuple(filter(None, self["confirmed"].split(" ")))

    @property
    def ignored_rules(self) -> tuple[str, ...]:
        return tuple(self["ignore_rules"].replace(",", " ").split())

    @property
    def gates(self) -> dict[str, str]:
        return {name: self[name] for name in LIMITS if self[name]}

    def parse_policy(self, checkboxes: Iterable[str]) -> Policy:
        """Build a task policy from the given checkboxes, the maintenance window and the gates. Raises UsageError."""
        checked: dict[str, Any] = {name: self[name] == "yes" for name in checkboxes}
        return replace(parse_policy(False, self.gates, self.windows), **checked)
