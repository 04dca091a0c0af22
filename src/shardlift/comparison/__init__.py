"""Query generation and response analysis for version comparisons. This package performs no I/O."""
