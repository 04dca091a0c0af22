"""Configuration: settings, the state directory, and configuration file parsing."""
