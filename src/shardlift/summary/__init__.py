"""How a cluster, a task or a check stands, as plain data: state, sentence, facts and next steps.

The native API returns it. Page, terminal, metrics and messages only show it, so they cannot contradict each other.
Begin with `summaries.py`. Nothing here depends on the wording of a message: waits and failures have keys for that.
"""
