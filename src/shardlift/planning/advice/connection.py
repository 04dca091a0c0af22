"""The description and the remedy of each reason why a cluster's REST API cannot be used."""

from shardlift.errors import LICENSE_REMEDY, ConnectionProblem
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.containers import advise_adoption
from shardlift.planning.advice.diagnose_commands import advise_diagnosis

CONNECTION_PHRASES = {
    ConnectionProblem.CREDENTIALS: "rejects Shardlift's credentials",
    ConnectionProblem.PRIVILEGES: "denies Shardlift's account a privilege",
    ConnectionProblem.LICENSE: "refuses requests because of its license",
    ConnectionProblem.CERTIFICATE: "has a certificate problem",
    ConnectionProblem.NO_MASTER: "has no elected master",
    ConnectionProblem.NO_RESPONSE: "is not responding",
}
"""What follows the cluster's name in a sentence."""
ACCESS_PROBLEMS = frozenset(
    {
        ConnectionProblem.CREDENTIALS,
        ConnectionProblem.PRIVILEGES,
        ConnectionProblem.LICENSE,
        ConnectionProblem.CERTIFICATE,
    }
)
"""The problems that say nothing about the health of the nodes."""


def advise_connection(cluster: Cluster, problem: ConnectionProblem) -> str:
    adopt = advise("run `{}` with the same options as before", advise_adoption(cluster))
    match problem:
        case ConnectionProblem.CREDENTIALS:
            return advise("{}, and with a valid password, API key or token", adopt)
        case ConnectionProblem.PRIVILEGES:
            return advise(
                "grant the account the roles that `shardlift cluster role {} --upgrade` prints", cluster.engine
            )
        case ConnectionProblem.LICENSE:
            return LICENSE_REMEDY
        case ConnectionProblem.CERTIFICATE:
            return advise(
                "renew an expired certificate; for a new CA or client certificate, {}, and with the new file",
                adopt,
            )
        case ConnectionProblem.NO_MASTER:
            return advise_diagnosis(
                cluster, "start the master-eligible nodes that are down, and check their logs for discovery errors"
            )
    return advise_diagnosis(cluster, "start its nodes, then try again")
