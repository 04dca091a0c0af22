"""Request and response models of the native API, by resource. Pydantic validates and serializes with them."""
