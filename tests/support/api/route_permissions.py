"""The permission that each route requires, as named in the permissions table of docs/security.md.

That table defines who has each permission. An entry here is a method and a path. `C` stands for a cluster's path in the
CSS API, and `A` for the native API prefix. A route that requires more permissions for certain values has an additional
entry with those values in its path or body.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

_ROUTES = {
    "sign in": """
        GET /sign-in; POST /sign-in; GET /sign-in/provider; GET /sign-in/return; GET /enter/{link}
        GET /assets/{name}; GET /icons/{state}.svg""",
    "read the API documentation": "GET /docs; GET /docs/assets/{name}; GET /docs/start.js; GET /openapi.json",
    "view clusters and tasks": """
        GET /; GET /live/overview; GET /wall; GET /live/wall; GET /add; GET /help; GET /help/{name:path}
        GET /clusters/{name}; GET /live/clusters/{name}; GET /groups/{operation_id}; GET /live/groups/{operation_id}
        GET /clusters/{name}/rebuilds/{rebuild_id}; GET /live/clusters/{name}/rebuilds/{rebuild_id}
        GET /tasks/{task_id}; GET /live/tasks/{task_id}; GET /tasks/{task_id}/wall; GET /live/tasks/{task_id}/wall
        GET /tasks/{task_id}/history; GET /tasks/{task_id}/report; GET /tasks/{task_id}/nodes/{number}""",
    "check and plan upgrades": """
        GET /clusters/{name}/upgrade; POST /clusters/{name}/upgrade/plan; GET /clusters/{name}/upgrade/report
        POST A/clusters/{cluster}/checks; POST A/clusters/{cluster}/plan; POST A/clusters/{cluster}/route/checks""",
    "read the whole project through the API": """
        GET /v1.0/{project_id}/clusters; GET C; GET C/upgrade/detail; GET C/target/{upgrade_type}/images
        GET C/index_snapshots; GET C/index_snapshot/policy; GET C/vpcepservice/connections
        GET A/clusters; GET A/clusters/{cluster}; GET A/clusters/{cluster}/activities; GET A/clusters/{cluster}/targets
        GET A/clusters/{cluster}/tasks; GET A/clusters/{cluster}/route; GET A/clusters/{cluster}/spare-hosts
        GET A/clusters/{cluster}/restores; GET A/clusters/{cluster}/upgrade; GET A/clusters/{cluster}/reindex
        GET A/clusters/{cluster}/comparisons/{comparison}; GET A/clusters/{cluster}/comparisons/{comparison}/report
        GET /clusters/{name}/comparisons/{comparison}; GET /live/clusters/{name}/comparisons/{comparison}
        GET /clusters/{name}/comparisons/{comparison}/report
        GET A/clusters/{cluster}/snapshots/{snapshot}
        GET A/clusters/{cluster}/snapshots; GET A/clusters/{cluster}/events; GET A/groups/{group_id}
        GET A/tasks/{task_id}; GET A/tasks/{task_id}/plan; GET A/tasks/{task_id}/events
        GET A/status; GET A/clusters/{cluster}/status; GET A/tasks/{task_id}/status
        GET /tasks/{task_id}/rejection
        GET A/tasks/{task_id}/report; GET A/tasks/{task_id}/nodes; GET A/tasks/{task_id}/nodes/{node}
        GET A/images; GET A/images/{image}; GET A/keys; GET A/agencies; GET A/audit; GET A/faults; GET /metrics""",
    "share the web UI": """
        POST A/page-links; POST A/page-links {"person": "root", "shared": true}
        GET /share; POST /share; POST /share/{link_id}/end; POST /share/end""",
    "open the rest of the web UI": """
        GET /activity; GET /releases; GET /operations/{operation_id}; GET /live/operations/{operation_id}
        GET /clusters/{name}/snapshots; GET /live/clusters/{name}/snapshots; GET /clusters/{name}/rebuild
        GET /clusters/{name}/more; GET /clusters/{name}/nodes/{kind}; GET /tasks/{task_id}/more
        GET /tasks/{task_id}/rules; GET /clusters/{name}/rules""",
    "run tasks": """
        POST C/inst-type/{inst_type}/image/upgrade; PUT C/upgrade/{action_id}/retry
        POST C/inst-type/{inst_type}/azmigrate; PUT C/instance/{instance_id}/replace
        POST C/restart; POST C/rolling_restart; POST C/rolling-restart
        POST /v2.0/{project_id}/clusters/{cluster_id}/restart
        POST /v2.0/{project_id}/clusters/{cluster_id}/rolling_restart
        POST /v2.0/{project_id}/clusters/{cluster_id}/rolling-restart
        POST A/clusters/{cluster}/upgrade; POST A/clusters/{cluster}/runbook; POST A/groups; POST A/groups/checks
        POST A/clusters/{cluster}/route; POST A/clusters/{cluster}/route/resume; POST A/clusters/{cluster}/route/abort
        POST A/clusters/{cluster}/migrate; POST A/clusters/{cluster}/migrate/checks
        POST A/clusters/{cluster}/replace; POST A/clusters/{cluster}/replace/checks
        POST A/clusters/{cluster}/restart; POST A/clusters/{cluster}/restart/checks
        POST A/tasks/{task_id}/retry; POST A/tasks/{task_id}/pause; POST A/tasks/{task_id}/resume
        POST A/tasks/{task_id}/reject; POST A/clusters/{cluster}/reindex/abort; POST /clusters/{name}/rebuild/stop
        GET /tasks/{task_id}/approve; POST /tasks/{task_id}/do/approve
        POST A/tasks/{task_id}/approve; PATCH A/tasks/{task_id}/policy; POST A/tasks/{task_id}/abort
        POST /clusters/{name}/upgrade; GET /clusters/{name}/upgrade/commands; POST /clusters/{name}/do/{action}
        POST /clusters/{name}/nodes/{kind}; POST /clusters/{name}/nodes/{kind}/checks
        POST /groups/checks; POST /groups/{operation_id}; POST /operations/{operation_id}/abort
        POST /tasks/{task_id}/do/{action}; POST /tasks/{task_id}/rules; POST /clusters/{name}/rules
        POST /tasks/{task_id}/do/reject; POST /tasks/{task_id}/do/fail
        POST A/tasks/{task_id}/finalize/checks
        POST A/tasks/{task_id}/finalize; GET /tasks/{task_id}/finalize; POST /tasks/{task_id}/finalize""",
    "roll back an upgrade": """
        POST A/tasks/{task_id}/rollback; POST A/tasks/{task_id}/rollback/checks
        POST A/clusters/{cluster}/repositories/rotate
        GET /tasks/{task_id}/rollback; POST /tasks/{task_id}/rollback""",
    "repair clusters": "POST /clusters/{name}/start; POST /clusters/{name}/allocation",
    "take, restore and delete snapshots": """
        GET /clusters/{name}/snapshots/delete; POST /clusters/{name}/snapshots/delete
        POST C/index_snapshot; DELETE C/index_snapshot/{snapshot_id}; POST C/index_snapshot/policy
        POST C/index_snapshot/setting; POST C/index_snapshot/auto_setting; DELETE C/index_snapshots
        POST A/clusters/{cluster}/snapshots; DELETE A/clusters/{cluster}/snapshots/{snapshot}
        POST C/index_snapshot/{snapshot_id}/restore; POST A/clusters/{cluster}/snapshots/{snapshot}/restore
        POST /clusters/{name}/snapshots; POST /clusters/{name}/restore""",
    "replace indices or the global state in a restore": """
        POST A/clusters/{cluster}/snapshots/{snapshot}/restore {"replace": true}
        POST A/clusters/{cluster}/snapshots/{snapshot}/restore {"global_state": true}
        POST A/clusters/{cluster}/snapshots/{snapshot}/restore {"feature_states": "kibana"}""",
    "add faults": "POST A/faults; DELETE A/faults; DELETE A/faults/{fault_id}",
    "manage projects, keys and agencies": """
        GET A/projects; POST A/projects; POST A/keys; POST A/keys/{ak}/rotate; DELETE A/keys/{ak}
        POST A/agencies; DELETE A/agencies/{agency}""",
    "create and delete local clusters": """
        POST A/clusters; DELETE A/clusters/{cluster}
        POST /simulation; GET /clusters/{name}/remove; POST /clusters/{name}/remove""",
    "pull images": """
        POST A/images/refresh; POST A/images/{image}/pull; POST /releases/checks; POST /releases/{image}/pull""",
    "rebuild indices": """
        POST A/clusters/{cluster}/reindex; POST A/clusters/{cluster}/reindex/checks
        POST A/clusters/{cluster}/route {"image": "opensearch:3.4.0", "reindex": true}
        POST /clusters/{name}/rebuild; POST /clusters/{name}/path/rebuild""",
    "follow and abort operations": "GET A/operations/{operation_id}; DELETE A/operations/{operation_id}",
    "verify the audit log": "GET A/audit/verification",
    "check by URL": "POST A/checks; POST /add/checks",
    "adopt, inspect, diagnose and forget clusters": """
        POST A/diagnoses; GET A/clusters/{cluster}/diagnosis
        POST A/adoptions; GET A/clusters/{cluster}/hosts; DELETE A/adoptions/{cluster}; POST /add""",
    "specify hosts, programs, scripts and hooks": """
        PUT A/clusters/{cluster}/hook; DELETE A/clusters/{cluster}/hook
        PUT A/clusters/{cluster}/spare-hosts/{host}; DELETE A/clusters/{cluster}/spare-hosts/{host}
        POST A/clusters/{cluster}/upgrade {"image": "opensearch:3.4.0", "policy": {"host_command": ["/none"]}}
        POST A/clusters/{cluster}/checks {"image": "opensearch:3.4.0", "policy": {"host_command": ["/none"]}}
        POST A/clusters/{cluster}/route {"image": "opensearch:3.4.0", "policy": {"host_command": ["/none"]}}
        POST A/clusters/{cluster}/migrate {"source": "a", "target": "b", "policy": {"host_command": ["/none"]}}
        POST A/clusters/{cluster}/restart {"script": "/none"}
        POST A/clusters/{cluster}/replace {"node": "none", "host": "host.invalid"}
        POST /clusters/{name}/nodes/replace {"node": "none", "host": "host.invalid"}
        POST /clusters/{name}/nodes/replace/checks {"node": "none", "host": "host.invalid"}""",
    "ignore a rule": """
        POST A/clusters/{cluster}/upgrade {"image": "opensearch:3.4.0", "ignore_rules": ["known_faults"]}
        POST A/clusters/{cluster}/checks {"image": "opensearch:3.4.0", "ignore_rules": ["known_faults"]}
        POST A/clusters/{cluster}/route {"image": "opensearch:3.4.0", "ignore_rules": ["known_faults"]}
        POST A/clusters/{cluster}/restart {"ignore_rules": ["known_faults"]}
        POST A/clusters/{cluster}/restart/checks {"ignore_rules": ["known_faults"]}""",
    "compare responses, and view their values": """
        POST A/clusters/{cluster}/comparisons; GET /clusters/{name}/compare; POST /clusters/{name}/compare
        POST /clusters/{name}/comparisons/{comparison}/abort""",
    "add images": "POST A/images; POST /releases",
    "manage the master key": "GET A/masterkey; POST A/masterkey/rotate",
    "sign out": "POST /enter/{link}; POST /sign-out",  # must be last: all other calls need the session
}
_PATH_PREFIXES = {"A": "/api/v1", "C": "/v1.0/{project_id}/clusters/{cluster_id}"}


@dataclass(frozen=True)
class RouteCall:
    right: str
    method: str
    path: str
    body: dict[str, Any]

    def __str__(self) -> str:
        return f"{self.method} {self.path} {self.body or ''}".strip()

    @property
    def interface(self) -> str:
        if self.path.startswith(("/api/", "/metrics")):
            return "native"
        return "css" if self.path.startswith(("/v1.0/", "/v2.0/")) else "page"


def _parse_routes() -> Iterator[RouteCall]:
    for permission, lines in _ROUTES.items():
        for line in lines.strip().replace(";", "\n").splitlines():
            method, path, *body = line.split(maxsplit=2)
            yield RouteCall(
                permission, method, _PATH_PREFIXES.get(path[0], "/") + path[1:], json.loads(*body or ["{}"])
            )


CALLS = tuple(_parse_routes())
