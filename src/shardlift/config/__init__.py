"""What the operator configures: settings, the home folder, and the reading of their files."""
