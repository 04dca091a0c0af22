"""The service layer, which handles all requests from operators and API clients."""
