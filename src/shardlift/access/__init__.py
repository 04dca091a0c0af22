"""Who may do what, and who did: keys, agencies, sign-ins and the audit log."""
