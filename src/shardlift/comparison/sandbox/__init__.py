"""Running a comparison on the engines in a sandbox."""
