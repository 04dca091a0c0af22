"""Instructions for operators: remedies, commands and the runbook."""
