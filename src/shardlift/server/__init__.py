"""The server: the CSS API, the native API, authentication, and the wiring of all components."""
