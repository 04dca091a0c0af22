"""Deciding which old indices can be rebuilt. `shardlift.reindex` carries out the plan."""
