"""The status wording that all interfaces share.

A summary is plain data: a state, a sentence, facts and next steps.

The native API returns them. The web UI, CLI, metrics and notifications only display them, so they cannot contradict
each other. The entry points are in `summaries.py`. Nothing here depends on the wording of a message, because waits and
failures are identified by keys.
"""
