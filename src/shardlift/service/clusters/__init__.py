"""Services that create, adopt, check and repair clusters."""
