"""The check that no ISM policy takes over the copy of an index.

To ISM, the copy is a new index with a new name. A policy whose template matches it starts at its first state, and may
delete documents that the original's policy, or the lack of one, would have kept.
"""

from collections.abc import Mapping

from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, IndexBody
from shardlift.model.cluster_objects import Body
from shardlift.planning.ism_templates import ISM_OFF, OPEN_DISTRO_ISM_OFF, IsmTemplates
from shardlift.planning.reindex.copy_evidence import CopyObstacle


class IsmTakeoverCheck:
    """`unknown_reason` is why the policies could not be read, or empty if they could."""

    def __init__(self, engine: EngineKind, policies: Mapping[str, Body], unknown_reason: str = "") -> None:
        self._templates = IsmTemplates(policies)
        self._unknown_reason = unknown_reason
        self._opt_out = ISM_OFF if engine is EngineKind.OPENSEARCH else OPEN_DISTRO_ISM_OFF

    def find_obstacle(self, old: IndexBody, new: str) -> CopyObstacle | None:
        """Return an obstacle if a policy would, or might, manage the copy named `new`."""
        is_hidden = new.startswith(".") or str(old.settings.get("index.hidden")).lower() == "true"
        is_exempt = all(str(old.settings.get(key)).lower() == "false" for key in self._opt_out)
        if is_hidden or is_exempt:  # the copy gets the same settings
            return None
        if policy := self._templates.find_policy(new):
            reason, evidence = "an ISM policy would take over its copy", f"the ism_template of {policy} matches {new}"
        elif self._unknown_reason:
            reason, evidence = "an ISM policy may take over its copy", self._unknown_reason
        else:
            return None
        remedy = advise(
            "exempt it from ISM templates with {}, and try again. If it has a policy, attach that again afterward",
            request("PUT {}/_settings", old.name, body=self._opt_out),
        )
        return CopyObstacle(reason, evidence, remedy)
