"""Tab completion that does not import Typer or the commands, which would take most of its time."""
