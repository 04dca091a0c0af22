"""What Shardlift tells a person to do: remedies, commands and the runbook. Pure."""
