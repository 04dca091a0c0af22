"""Rebuilding indices that a newer version cannot open.

The part of the planning that the rules and checks also need is in the lower layer `planning.reindex`.
"""
