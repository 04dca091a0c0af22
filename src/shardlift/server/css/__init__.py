"""The CSS-compatible API, as used by the CSS SDKs and Terraform."""
