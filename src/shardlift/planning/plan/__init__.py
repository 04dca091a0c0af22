"""The plan of a task: the order of its nodes, and the dry run of its moves. Pure."""
