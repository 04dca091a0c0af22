"""Side-effect-free decisions, from rules to plans.

Planning turns an observation and a request into a plan, or into the findings that block it.

All modules are pure: they perform no I/O, and the same input gives the same result.
"""
