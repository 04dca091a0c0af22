"""SLM policies that a restore has paused. SLM cannot disable a single policy, so its schedule moves to the year 2099.

The policy's own metadata keeps what the pause has changed, so any process can print the request that resumes it.
"""

from shardlift.model.cluster_objects import Body

NEVER = "0 0 0 1 1 ? 2099"
_ORIGINAL = "shardlift_paused"
_CHANGED = ("schedule", "retention", "repository")


def pause_schedule(policy: Body, repository: str) -> Body:
    """Return a policy that neither takes nor deletes snapshots. The engine requires `repository` to exist."""
    policy = resume_schedule(policy)
    config = policy.get("config", {})
    metadata = {**config.get("metadata", {}), _ORIGINAL: {key: policy[key] for key in _CHANGED if key in policy}}
    kept = {key: value for key, value in policy.items() if key not in _CHANGED}
    return {**kept, "schedule": NEVER, "repository": repository, "config": {**config, "metadata": metadata}}


def is_paused(policy: Body) -> bool:
    return policy.get("schedule") == NEVER and _ORIGINAL in policy.get("config", {}).get("metadata", {})


def resume_schedule(policy: Body) -> Body:
    """Return the policy as it was before a pause."""
    if not is_paused(policy):
        return policy
    config = dict(policy["config"])
    metadata = dict(config.pop("metadata"))
    original = metadata.pop(_ORIGINAL)
    config |= {"metadata": metadata} if metadata else {}
    kept = {key: value for key, value in policy.items() if key != "config"}
    return {**kept, **original, **({"config": config} if config else {})}
