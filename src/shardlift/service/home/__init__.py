"""Services for the state directory: backups, images and the CLI profile."""
