"""The rule about deprecated features that applications have used, according to the nodes' logs."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names, format_release, pluralize
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import EngineKind, Finding, Image, ObservedNode, Version
from shardlift.model.deprecation_log import DeprecatedUse, DeprecationLog, merge_uses
from shardlift.planning.rules.rule_input import RuleInput, format_cluster_setting_request, informs, predicts_harm, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule
from shardlift.planning.rules.write_clients import removes_types

_MESSAGES_MAX = 50
_TYPES_REMOVAL = "[types removal]"
_QUIET_LEVELS = frozenset({"off", "fatal", "error", "critical"})
# These Elasticsearch releases, and all of OpenSearch, log at the level DEPRECATION, which is just below WARN.
_BELOW_WARN = Version(7, 10, 0), Version(7, 16, 0)
_FORK = (EngineKind.ELASTICSEARCH, 7), (EngineKind.OPENSEARCH, 1)  # the same REST API


def is_new_major_version(node: ObservedNode, target: Image) -> bool:
    old, new = (node.engine, node.version.major), (target.engine, target.version.major)
    return old != new and (old, new) != _FORK


def _has_logs_for_new_major(rule_input: RuleInput) -> bool:
    nodes = rule_input.observation.nodes
    return bool(rule_input.deprecation_logs) and any(is_new_major_version(node, rule_input.image) for node in nodes)


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=_has_logs_for_new_major, ignorable="a request with a mapping type")
def no_deprecated_requests(rule_input: RuleInput) -> Iterator[Finding]:
    """Before a new major version: the nodes' deprecation logs show no recent use of a deprecated feature.

    The rule needs host access. It blocks for requests with a mapping type (`_type`) if the target rejects those. It
    warns about other messages, and if a log is disabled, unreadable or incomplete. It lists each distinct message with
    its last time and clients. See `shardlift docs compare#deprecated-requests`.
    """
    logs = rule_input.deprecation_logs
    uses = list(merge_uses(use for log in logs.values() for use in log.uses))
    if typed := [use for use in uses if _TYPES_REMOVAL in use.message and removes_types(rule_input)]:
        yield predicts_harm(
            reason=f"clients send requests with a mapping type, which {format_release(rule_input.image.reference)} "
            "rejects",
            evidence=f"the deprecation log has {_TYPES_REMOVAL} messages",
            details=map(_format_use, typed[:_MESSAGES_MAX]),
            remedy="remove the type from these requests. Their messages stay in the log for up to 35 days, so then "
            "check that none is recent",
        )
    if uses := [use for use in uses if use not in typed]:
        nodes = format_names([name for name, log in logs.items() if log.uses])
        omitted = f"; these are the latest {_MESSAGES_MAX}" if len(uses) > _MESSAGES_MAX else ""
        yield warns(
            reason=f"clients use deprecated features, which {format_release(rule_input.image.reference)} may reject",
            evidence=f"{pluralize(len(uses), 'distinct message')} in the deprecation log of {nodes}{omitted}",
            details=map(_format_use, uses[:_MESSAGES_MAX]),
            remedy="update these requests before the upgrade, or test them with the new version. A node does not log "
            "repeated requests, so the last use can be later than the time shown",
        )
    yield from _report_unknown_use(rule_input)


def _format_use(use: DeprecatedUse) -> str:
    zone = "UTC" if use.has_time_zone else "node time"
    clients = f", from {', '.join(use.clients)}" if use.clients else ""
    return f"{use.message} (last logged {use.logged_at:%Y-%m-%d %H:%M} {zone}{clients})"


def _report_unknown_use(rule_input: RuleInput) -> Iterator[Finding]:
    """Yield at most one finding, which covers all nodes whose log is incomplete."""
    nodes_by_problem: dict[str, list[str]] = defaultdict(list)
    remedies: dict[str, str] = {}
    for name, log in rule_input.deprecation_logs.items():
        if log.problem:
            nodes_by_problem[log.problem].append(name)
            remedies.setdefault(log.problem, log.remedy)
    if nodes_by_problem:
        yield informs(
            reason="Shardlift cannot determine all deprecated features that clients use",
            evidence="; ".join(f"{format_names(names)}: {problem}" for problem, names in nodes_by_problem.items()),
            remedy=join_remedies("; ", dict.fromkeys(remedies.values())),
        )


def apply_log_level(rule_input: RuleInput, node: ObservedNode, log: DeprecationLog) -> DeprecationLog:
    """Return the log with a problem if the node's log level suppresses messages."""
    setting = f"logger.org.{node.engine}.deprecation"
    level = _find_level_override(rule_input, node, setting) or log.level
    is_below_warn = node.engine is EngineKind.OPENSEARCH or _BELOW_WARN[0] <= node.version < _BELOW_WARN[1]
    if level not in _QUIET_LEVELS and not (level == "warn" and is_below_warn):
        return log
    layer = "transient" if setting in rule_input.observation.settings.transient else "persistent"
    remedy = advise(
        "enable the log, and check again after your applications and periodic jobs have run: {}",
        format_cluster_setting_request(layer, setting, "INFO"),
    )
    return replace(log, problem=f"the log level {level.upper()} suppresses deprecation messages", remedy=remedy)


def _find_level_override(rule_input: RuleInput, node: ObservedNode, setting: str) -> str:
    """Return the level that a cluster or node setting gives the logger. A setting also applies to all descendants."""
    observation = rule_input.observation
    hosts = observation.readiness.hosts if observation.readiness else ()
    layers = [{**observation.settings.persistent, **observation.settings.transient}]
    layers += [dict(host.settings) for host in hosts if host.node == node.name]
    keys = setting, setting.removesuffix(".deprecation"), "logger._root", "logger.level"
    return next((layer[key].lower() for layer in layers for key in keys if key in layer), "")
