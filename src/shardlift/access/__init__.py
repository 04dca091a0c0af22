"""Who may do what, and who did: rights, keys, agencies, sign-ins and the audit log."""
