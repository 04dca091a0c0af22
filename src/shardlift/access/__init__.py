"""Access control: permissions, access keys, agencies, sessions and the audit log."""
