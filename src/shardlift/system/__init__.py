"""What Shardlift needs of the operating system: the clock, processes and certificates. Also a cache in memory."""
