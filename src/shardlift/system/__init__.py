"""The operating system: clock, processes, certificates and memory."""
