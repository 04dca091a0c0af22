"""Pydantic request and response models for the native API, grouped by resource."""
