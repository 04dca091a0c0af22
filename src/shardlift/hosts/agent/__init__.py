"""The host agent, a shell program in `shell/`, and typed calls of its verbs."""
