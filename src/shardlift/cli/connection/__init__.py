"""How a command reaches the native API: a server, or the same application in this process."""
