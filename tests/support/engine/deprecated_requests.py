"""A search that makes every supported engine write to its deprecation log."""

RULE = "no_deprecated_requests"
PRIVATE_TERM = "patient-zero"
# All releases log `include`. Elasticsearch 8.19 also logs `from` and `to`, which 9 rejects.
SEARCH = {
    "_source": {"include": ["price"]},
    "query": {"bool": {"should": [{"range": {"price": {"from": 1, "to": 5}}}, {"term": {"name": PRIVATE_TERM}}]}},
}


def list_reported_fields(details):
    """Return the field that each line of a finding is about, or the whole line if it is about something else."""
    return sorted(line.removeprefix("Deprecated field [").partition("] used")[0] for line in details)
