"""Facts about engine releases, such as removed settings, Java options and known issues, loaded from TOML files."""
