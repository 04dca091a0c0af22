"""What surrounds the indices of a simulated cluster: templates, lifecycle policies and followers in other clusters."""

from dataclasses import dataclass, field

from shardlift.model.cluster_objects import Body, ObjectKind, PolicyStep
from shardlift.simulator.entities import SimForceMerge, SlmRuns, StepDetails
from shardlift.simulator.ism_jobs import IsmJob, IsmPolicyDocument


@dataclass(slots=True)
class Surroundings:
    """The built-in objects, and those that only trials and tests create. They are not saved with the simulation.

    `templates`: the composable index templates, with flat settings.
    `policies`, `policy_fields`: the phases of each ILM policy, and its other fields.
    `objects`: the request bodies of the other objects in the global state.
    `slm_runs`, `slm_due_ms`, `slm_snapshots`: the results, the next run and the running snapshot of each SLM policy.
    `ism_policies`, `ism_jobs`: ISM's policies, and the progress of each index that it manages.
    `steps`: the position of each index that ILM has started on.
    `step_times_s`: when each index reached its current step, or with ISM its action.
    `failed_steps`: the step that has failed, for each index in the error step.
    `actions`: the index, phase and action of everything that the policies have done.
    `merges`: the latest force merge of each index.
    `merge_durations_s`: the durations of the policies' next force merges, which repeat.
    `resizes`: the task and the start time of the request that created each shrunk index.
    `rollover_bytes`: the size that each shard has reached when a policy rolls its index over.
    `rollovers`: the alias or data stream that each index was rolled over for.
    `deletions`: the Unix time of the latest deletion of each name.
    `followed`: the indices that another cluster replicates.
    `forbidden`: the calls that Shardlift's account has no privilege for.
    `ism_hidden_indices`: the indices on which that account lacks ISM's index permission.
    `ism_hidden_policies`: the policies of other backend roles. If there are any, ISM filters by backend roles.
    """

    templates: dict[str, Body] = field(default_factory=dict)
    policies: dict[str, Body] = field(default_factory=dict)
    policy_fields: dict[str, Body] = field(default_factory=dict)
    objects: dict[ObjectKind, dict[str, Body]] = field(default_factory=dict)
    slm_runs: dict[str, SlmRuns] = field(default_factory=dict)
    slm_due_ms: dict[str, int] = field(default_factory=dict)
    slm_snapshots: dict[str, str] = field(default_factory=dict)
    steps: dict[str, PolicyStep] = field(default_factory=dict)
    step_details: dict[str, StepDetails] = field(default_factory=dict)
    ism_policies: dict[str, IsmPolicyDocument] = field(default_factory=dict)
    ism_jobs: dict[str, IsmJob] = field(default_factory=dict)
    step_times_s: dict[str, float] = field(default_factory=dict)
    failed_steps: dict[str, str] = field(default_factory=dict)
    merges: dict[str, SimForceMerge] = field(default_factory=dict)
    merge_durations_s: list[float] = field(default_factory=lambda: [60.0])
    resizes: dict[str, tuple[str, float]] = field(default_factory=dict)
    rollover_bytes: int = 0
    actions: list[tuple[str, str, str]] = field(default_factory=list)
    rollovers: dict[str, str] = field(default_factory=dict)
    deletions: dict[str, float] = field(default_factory=dict)
    followed: set[str] = field(default_factory=set)
    forbidden: set[str] = field(default_factory=set)
    ism_hidden_indices: set[str] = field(default_factory=set)
    ism_hidden_policies: set[str] = field(default_factory=set)
    is_ilm_stopped: bool = False
    is_slm_stopped: bool = False

    def forget_ilm_state(self, name: str) -> None:
        for by_index in (self.steps, self.failed_steps, self.step_details):
            by_index.pop(name, None)

    def forget_index(self, name: str) -> None:
        self.forget_ilm_state(name)
        for by_index in (self.ism_jobs, self.merges, self.resizes, self.rollovers):
            by_index.pop(name, None)
        self.followed.discard(name)
