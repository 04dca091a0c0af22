"""Moving a node to another host: compatibility checks and file transfer."""
