"""Docker Compose as an installation type. docs/decisions/compose.md explains the design."""
