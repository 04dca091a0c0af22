"""Loading certificates for TLS connections."""
