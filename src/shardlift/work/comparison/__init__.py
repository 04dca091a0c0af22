"""The job that compares the answers of two versions. `comparing/` has its pure parts."""
