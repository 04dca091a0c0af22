"""Traffic hooks, which remove a node from the cluster's load balancer and add it back."""
