"""Human-readable descriptions of audit log records."""

from collections.abc import Mapping

from shardlift.access.audit import ACCEPTED, FAILED, SIGN_IN
from shardlift.access.sessions import format_user_name
from shardlift.store.audit import AuditRow

# Maps each description to its audit actions. A request that is refused early is recorded under its route name.
_REQUESTS = {
    "start an upgrade": "upgrade begin_upgrade",
    "start an upgrade path": "route.begin begin_route",
    "start the upgrade of a group": "begin_group",
    "resume an upgrade path": "route.resume resume_route",
    "abort an upgrade path": "route.abort abort_route",
    "pause an upgrade path": "route.pause",
    "control the work of a cluster": "control_cluster",
    "pause a rebuild": "operation.pause",
    "resume a rebuild": "operation.resume",
    "retry a rebuild": "operation.retry",
    "let an upgrade path rebuild indices": "route.reindex allow_path_rebuilds",
    "prepare the hosts": "hosts.prepare",
    "restart nodes": "restart",
    "replace a node": "replace",
    "move nodes to another zone": "az_migrate",
    "restart, replace or move nodes": "begin_work",
    "start nodes": "node.start start_nodes",
    "approve the canary": "approve",
    "reject the canary": "reject",
    "pause the task": "pause",
    "resume the task": "resume",
    "retry the task": "retry",
    "abort the task": "abort",
    "roll back the upgrade": "rollback roll_back",
    "finalize the upgrade": "finalize",
    "change the task": "control_task inject_failure",
    "change maintenance windows or gates": "policy route.policy operation.policy change_task_rules change_path_rules",
    "stop an operation": "operation.abort stop_rebuild abort_reindex abort_comparison abort_job abort_operation",
    "adopt a cluster": "cluster.adopt adopt adopt_cluster",
    "create a cluster": "cluster.create create_cluster begin_simulation",
    "delete a cluster": "cluster.delete delete_cluster",
    "remove a cluster": "cluster.forget forget_cluster remove",
    "enable shard allocation": "cluster.allocation allow_allocation",
    "change the traffic hook": "cluster.hook set_hook remove_hook",
    "compare query results": "cluster.compare begin_comparison compare",
    "rebuild old indices": "cluster.reindex begin_reindex rebuild",
    "write a runbook": "write_runbook",
    "take a snapshot": "snapshot.create take_snapshot",
    "restore a snapshot": "snapshot.restore restore_snapshot",
    "rotate snapshot repositories": "snapshot.rotate rotate_repositories",
    "delete a snapshot": "snapshot.delete delete_snapshot remove_snapshot",
    "stop a snapshot": "stop_snapshot",
    "change the snapshot policy": "snapshot.policy",
    "add a spare host": "host.add add_spare_host",
    "remove a spare host": "host.remove remove_spare_host",
    "add a release file": "image.add add_image add_release_file",
    "download a release": "image.pull pull_image pull_release",
    "check for new releases": "refresh_images",
    "add a simulated fault": "fault.add fail add_fault",
    "create a project": "project.create create_project",
    "create a key": "key.create create_key",
    "rotate a key": "key.rotate rotate_key",
    "revoke a key": "key.revoke revoke_key",
    "rotate the master key": "masterkey.rotate rotate_master_key",
    "create an agency": "agency.create create_agency",
    "delete an agency": "agency.delete delete_agency",
    "create a sign-in link": "page.link make_page_link",
    "share the web UI": "page.share share",
    "revoke shared links": "page.unshare end_link end_sharing",
    "sign in": f"{SIGN_IN} change_person",
    "sign out": "sign_out",
}
_ACTION_DESCRIPTIONS = {name: description for description, names in _REQUESTS.items() for name in names.split()}
_INTERFACE_LABELS = {"page": "web UI", "native": "API", "css": "CSS API", "command": "command line"}
_CODES = {
    "invalid request or unmet requirement": "CSS.0001",
    "invalid value": "CSS.0006 CSS.0076 CSS.5011 CSS.5012 CSS.5130",
    "not permitted": "CSS.0010",
    "the cluster is busy": "CSS.0011",
    "not found": "CSS.0015 CSS.0016 CSS.0022 CSS.0082",
    "not possible in that state": "CSS.0074 CSS.0078 CSS.5090",
    "no host access, or not supported for this cluster": "CSS.5140",
    "an index is not in any snapshot": "CSS.0083",
    "unknown key or invalid signature": "APIGW.0301",
}
_REASONS = {code: reason for reason, codes in _CODES.items() for code in codes.split()}


def describe_audit_action(action: str) -> str:
    """Describe an audit action as a verb phrase that can follow "asked to"."""
    return _ACTION_DESCRIPTIONS.get(action) or action.replace("_", " ").replace(".", " ")


def describe_audit_outcome(row: AuditRow) -> str:
    """Describe a record's outcome, such as "refused: not permitted" or "failed". Empty if it was accepted."""
    if row.outcome == ACCEPTED:
        return ""
    if row.code == "CSS.0001" and row.action in _REQUESTS["compare query results"].split():
        # A comparison reports missing host access with the generic code, and a record has only the code.
        return f"{row.outcome}: no host access, or an invalid request"
    return f"{row.outcome}: {_REASONS[row.code]}" if row.code in _REASONS and row.outcome != FAILED else row.outcome


def describe_audit_interface(row: AuditRow) -> str:
    return _INTERFACE_LABELS.get(row.door, row.door)


def format_key_label(value: str, keys: Mapping[str, str]) -> str:
    """Format an access key ID together with the key's name, such as "deploy (key A8DBF45C)".

    `keys` maps key IDs to names. A value that is not in `keys` is returned unchanged.
    """
    return format_user_name(keys[value], value) if value in keys else value
