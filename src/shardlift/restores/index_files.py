"""The check that the target's hosts have the files which the analyzers of restored indices read."""

from collections import defaultdict

from shardlift.engine.protocol import Engine
from shardlift.errors import RefusedError
from shardlift.execution.index_files import find_missing_files
from shardlift.hosts.protocol import Hosts
from shardlift.messages.formatting import format_names
from shardlift.model import Cluster
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.planning.restore.plan import RestorePlan
from shardlift.planning.rules.index_files import RESTORE_FILE, describe_missing_file


async def check_index_files(
    engine: Engine, hosts: Hosts, target: Cluster, plan: RestorePlan, saved: ClusterObjects | None
) -> list[str]:
    """Return a warning for each file that some data nodes lack.

    Raises RefusedError if all lack it, or if the restore would replace an index that needs it. A snapshot does not show
    the settings of its indices. So without saved objects, those of the replaced indices are the only evidence.
    """
    if not hosts.inspects or (saved is None and not plan.replaced):
        return []
    names = plan.indices if saved else {name: name for name in plan.replaced}
    users = defaultdict[str, list[str]](list)
    for name, paths in (saved or (await engine.objects.read_metadata()).condense()).index_files.items():
        for path in paths if name in names else ():
            users[path].append(names[name])
    missing = await find_missing_files(hosts, target.nodes, users)
    warnings = []
    for path, indices in users.items():
        if lacking := [node for node in missing if path in missing[node]]:
            problem = f"a file is missing on {format_names(lacking)}: {describe_missing_file(path, indices)}"
            if len(lacking) == len(missing) or not {*indices}.isdisjoint(plan.replaced):
                raise RefusedError(f"nothing was restored, because {problem}", remedy=RESTORE_FILE)
            warnings.append(problem)
    return warnings
