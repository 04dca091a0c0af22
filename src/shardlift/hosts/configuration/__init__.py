"""Translation of configuration files for another release or host. Performs no I/O."""
