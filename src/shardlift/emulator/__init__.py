"""The emulator, a server with a simulated cluster and fault injection for testing automation."""
