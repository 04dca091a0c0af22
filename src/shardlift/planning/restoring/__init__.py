"""What a restore does besides restoring indices, so that the application works again. Pure."""
