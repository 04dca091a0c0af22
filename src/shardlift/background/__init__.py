"""The server's continuous loops, such as notifications."""
