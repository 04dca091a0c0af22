"""Engine releases: the catalog, and the store that downloads, verifies and unpacks archives."""
