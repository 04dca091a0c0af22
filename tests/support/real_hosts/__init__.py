"""Real test hosts with systemd and SSH, and the packages and clusters that run on them."""
