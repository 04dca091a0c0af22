"""Planning for everything besides indices that an application needs after a snapshot restore."""
