"""What the page says and draws. Pure: from clusters, tasks and readings to sentences and shapes."""
