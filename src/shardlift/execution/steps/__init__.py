"""The 13 sub-steps of a node, one per module. `SubStep` defines their order.

Every sub-step first checks whether its work is already done, because a crash or a retry runs it again. Each wait has a
timeout, and the cluster lease is checked before each change to the cluster or a host.
"""
