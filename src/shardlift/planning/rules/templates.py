"""The part of `no_removed_settings` that finds the templates from which the target version cannot create an index."""

from collections.abc import Iterator, Sequence
from functools import partial

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, Version
from shardlift.model.cluster_objects import ObjectKind
from shardlift.model.finding import Prediction
from shardlift.model.templates import TemplateDefinition
from shardlift.planning.reindex.rejected_parts import Correction, Draft, RejectedPart, correct_rejected_parts
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.releases.removed_settings import RemovedSetting, find_removed_setting_value

REQUEST_CHARS_MAX = 20_000
_PUT_REQUESTS = {
    ObjectKind.COMPONENT_TEMPLATE: "PUT _component_template/{}",
    ObjectKind.INDEX_TEMPLATE: "PUT _index_template/{}",
    ObjectKind.LEGACY_TEMPLATE: "PUT _template/{}",
}


def check_templates(rule_input: RuleInput, templates: Sequence[TemplateDefinition]) -> Iterator[Finding]:
    """Yield one finding for each of the operator's templates that the target version rejects.

    Each request corrects everything that the target rejects. In an upgrade path, the request for a later hop therefore
    keeps the corrections for the earlier ones.
    """
    target = rule_input.image
    oldest = rule_input.observation.oldest_node
    for template in templates:
        if template.is_managed:
            continue
        draft, parts = _correct_template(template, target.engine, target.version)
        if not parts:
            continue
        _, existing = _correct_template(template, oldest.engine, oldest.version)
        if set(parts) <= set(existing):
            report, reason = warns, "the cluster already cannot create an index from this template"
        else:
            report = partial(blocks, prediction=Prediction.FAILED_REQUESTS)
            reason = f"{target.reference} cannot create an index from this template"
        yield report(
            template.path,
            reason=reason,
            evidence=format_names([part.description for part in parts]),
            remedy=_advise_correction(template, draft, parts),
        )


def can_drop_from_template(removed: RemovedSetting) -> bool:
    """Return whether a corrected template simply omits the setting, without a decision by the operator."""
    return not (removed.usual or removed.alternative)


def _correct_template(
    template: TemplateDefinition, engine: EngineKind, version: Version
) -> tuple[Draft, list[RejectedPart]]:
    draft, parts = correct_rejected_parts(template.settings, template.mappings, engine, version)
    for key, value in template.settings.items():
        removed = find_removed_setting_value(key, str(value), engine, version)
        if removed is not None and can_drop_from_template(removed):
            del draft.settings[key]  # the running version may not know a new name yet
            setting = f"{key}: {value}" if ": " in removed.name else key
            new_name = f" (its new name is {removed.rename_key(key)})" if removed.new else ""
            parts.append(RejectedPart(f"it has the setting {setting}{new_name}", f"remove {key}"))
    return draft, parts


def _advise_correction(template: TemplateDefinition, draft: Draft, parts: Sequence[RejectedPart]) -> str:
    body = template.build_request_body(draft.settings, draft.mappings)
    update = request(_PUT_REQUESTS[template.kind], template.name, body=body)
    is_corrected = all(part.correction is not Correction.MANUAL for part in parts)
    if template.is_complete and is_corrected and len(update) <= REQUEST_CHARS_MAX:
        return advise("store the corrected template, also in any application that installs it: {}", update)
    edits = "; ".join(dict.fromkeys(part.advice for part in parts))
    current = request("GET " + template.kind.path, template.name)
    return f"{current}, and store the returned template again with these changes: {edits}"
