"""Container-related remedies shared by several layers."""

from collections.abc import Sequence

from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model.cluster import COMPOSE, COMPOSE_SSH, HERE, SSH, Cluster


def advise_mount(
    container: str, path: str, copy: str, user: str = "1000:1000", *, also: Sequence[tuple[str, str]] = ()
) -> str:
    """Return instructions for moving a directory out of a container and mounting it as a volume.

    `path` is the directory in the container, and `copy` is the new directory on the host. `also` lists additional
    (path, copy) pairs. The instructions change the owner to `user`, because `docker cp` does not preserve ownership,
    even with `-a`. The default is the user of the vendors' images.
    """
    steps = command(
        "mkdir {} && docker stop -t 120 {} && docker cp {} {} && sudo chown -R {} {}",
        *(copy, container, f"{container}:{path}/.", copy, user, copy),
    )
    volume = command("{}", f"{copy}:{path}")
    rest = advise_mount(container, *also[0], user, also=also[1:]) if also else "and recreate the container"
    return advise("run `{}`, add the volume `{}` to the service, ", steps, volume) + rest


def advise_adoption(cluster: Cluster) -> str:
    """Return the CLI command that adopts the cluster again.

    For a Compose project, the command takes the project directory instead of a URL.
    """
    if cluster.driver == COMPOSE:
        return command("shardlift cluster adopt {} --compose DIRECTORY", cluster.name)
    if cluster.driver == COMPOSE_SSH:
        return command("shardlift cluster adopt {} --compose DIRECTORY --ssh USER@HOST", cluster.name)
    host_access = {HERE: " --here", SSH: " --ssh USER@"}.get(cluster.driver, "")
    return command("shardlift cluster adopt {} URL" + host_access, cluster.name)
