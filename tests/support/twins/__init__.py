"""The twin test: a rebuilt cluster must answer like one that was not rebuilt."""
