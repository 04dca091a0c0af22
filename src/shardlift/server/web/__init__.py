"""The web UI: server-rendered HTML, kept up to date by one event stream per browser tab."""
