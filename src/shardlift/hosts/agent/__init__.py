"""The host agent (a shell script in `shell/`) and typed wrappers for its subcommands, called verbs."""
