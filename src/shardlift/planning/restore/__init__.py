"""Planning of a snapshot restore: the indices, and everything else that an application needs."""
