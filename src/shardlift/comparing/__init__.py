"""Makes the queries of a comparison, and judges the answers. All of it is pure."""
