"""Options that several commands share, and their completion in the shell."""
