"""Translation of configuration files to another release or host. Pure."""
