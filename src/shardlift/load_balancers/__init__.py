"""Traffic hooks: remove a node from the load balancer in front of its cluster, and put it back."""
