"""The interactive API documentation at /docs. All assets are served locally, so it works offline.

The bundled Swagger UI reads OpenAPI 3.0, while FastAPI generates 3.1; `as_openapi_30` converts between them.
"""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from fastapi import FastAPI, HTTPException
from fastapi.openapi.utils import get_openapi
from fastapi.responses import HTMLResponse, Response, StreamingResponse
from pydantic import BaseModel
from swagger_ui_bundle import swagger_ui_path

from shardlift.access.permissions import Permission, authorize_as
from shardlift.server.css.schemas import ErrorBody
from shardlift.server.native.schemas.checks import NativeErrorBody

_ASSETS = "/docs/assets"
_ASSET_MEDIA_TYPES = {
    "swagger-ui.css": "text/css",
    "swagger-ui-bundle.js": "text/javascript",
    "favicon-32x32.png": "image/png",
}
_CHUNK_BYTES = 64 * 1024
# The Content-Security-Policy forbids inline scripts, so all scripts are files.
_PAGE = f"""<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Shardlift API</title>
<link rel="stylesheet" href="{_ASSETS}/swagger-ui.css">
<link rel="icon" href="{_ASSETS}/favicon-32x32.png">
</head>
<body>
<div id="swagger-ui"></div>
<script src="{_ASSETS}/swagger-ui-bundle.js"></script>
<script src="/docs/start.js"></script>
</body>
</html>
"""
# Without `validatorUrl: null`, Swagger UI would send the document to a validator on the internet.
_START_SCRIPT = """SwaggerUIBundle({
  url: "/openapi.json",
  dom_id: "#swagger-ui",
  deepLinking: true,
  validatorUrl: null,
  defaultModelsExpandDepth: 0,
});
"""
_REASONS = {
    400: "Invalid request: do not repeat it unchanged",
    401: "Invalid or missing signature or token",
    403: "Not found, in a different project, or not permitted for this key",
    404: "Not found",
    409: "Another operation is running on the cluster",
    412: "Refused by a pre-check; the message includes the rule, reason, evidence and remedy",
    413: "The body is larger than 1 MiB",
    429: "Rate or concurrency limit exceeded; `Retry-After` specifies when to retry",
    500: "Server error; the server log has the request ID",
}
CSS_ERRORS: dict[int | str, dict[str, Any]] = {
    status: {"model": ErrorBody, "description": reason} for status, reason in _REASONS.items()
}
NATIVE_ERRORS: dict[int | str, dict[str, Any]] = {
    status: {"model": NativeErrorBody, "description": reason}
    for status, reason in {**_REASONS, 502: "A request to the cluster or a host failed"}.items()
}


def build_body_spec(model: type[BaseModel]) -> dict[str, Any]:
    """Return the OpenAPI `requestBody` entry for a model.

    Routes parse their own bodies, because the signature covers the raw bytes.
    """
    schema = model.model_json_schema()
    schema = _inline_refs(schema, schema.pop("$defs", {}))
    return {"requestBody": {"required": "required" in schema, "content": {"application/json": {"schema": schema}}}}


def _inline_refs(node: Any, definitions: dict[str, Any]) -> Any:
    """Inline a schema's `$ref` definitions, because an OpenAPI document can only reference components."""
    if isinstance(node, list):
        return [_inline_refs(item, definitions) for item in node]
    if not isinstance(node, dict):
        return node
    if "$ref" in node:
        return _inline_refs(definitions[node["$ref"].rpartition("/")[2]], definitions)
    return {key: _inline_refs(value, definitions) for key, value in node.items()}


def install_docs(app: FastAPI) -> None:
    """Add the routes for /docs, its assets and /openapi.json.

    The assets are kept in memory. If each response opened a file, slow clients could exhaust the file descriptors.
    """
    assets = {name: (Path(swagger_ui_path) / name).read_bytes() for name in _ASSET_MEDIA_TYPES}

    @authorize_as(Permission.READ_DOCUMENTATION)
    async def page() -> HTMLResponse:
        return HTMLResponse(_PAGE)

    @authorize_as(Permission.READ_DOCUMENTATION)
    async def start() -> Response:
        return Response(_START_SCRIPT, media_type="text/javascript")

    @authorize_as(Permission.READ_DOCUMENTATION)
    async def asset(name: str) -> StreamingResponse:
        if name not in assets:
            raise HTTPException(404)
        length = {"Content-Length": str(len(assets[name]))}
        return StreamingResponse(_iter_chunks(assets[name]), headers=length, media_type=_ASSET_MEDIA_TYPES[name])

    @authorize_as(Permission.READ_DOCUMENTATION)
    async def document() -> dict[str, Any]:
        return get_openapi_document(app)

    app.add_api_route(_ASSETS + "/{name}", asset, include_in_schema=False, response_class=Response)
    app.add_api_route("/docs", page, include_in_schema=False, response_class=HTMLResponse)
    app.add_api_route("/docs/start.js", start, include_in_schema=False, response_class=Response)
    app.add_api_route("/openapi.json", document, include_in_schema=False)


async def _iter_chunks(content: bytes) -> AsyncIterator[bytes]:
    """Yield the content in chunks, so that the server buffers only one chunk for a slow client."""
    for start in range(0, len(content), _CHUNK_BYTES):
        yield content[start : start + _CHUNK_BYTES]


def get_openapi_document(app: FastAPI) -> dict[str, Any]:
    """Return the application's OpenAPI document, generating it on first use."""
    if app.openapi_schema is None:
        schema = get_openapi(
            title=app.title,
            version=app.version,
            description=app.description,
            routes=app.routes,
            openapi_version="3.0.3",
            tags=app.openapi_tags,
        )
        _remove_unused_responses(schema)
        app.openapi_schema = as_openapi_30(schema)
    return app.openapi_schema


def _remove_unused_responses(document: dict[str, Any]) -> None:
    """Remove error responses that never occur: FastAPI's 422, and 409 and 412 for GET operations."""
    for methods in document["paths"].values():
        for method, operation in methods.items():
            for status in ("422", "409", "412") if method == "get" else ("422",):
                operation["responses"].pop(status, None)
    for name in ("HTTPValidationError", "ValidationError"):
        document.get("components", {}).get("schemas", {}).pop(name, None)


def as_openapi_30(node: Any) -> Any:
    """Convert an OpenAPI 3.1 schema to 3.0.

    Null types become `nullable`, `examples` becomes a single `example`, `const` becomes `enum`, and exclusive bounds
    use the boolean form.
    """
    if isinstance(node, list):
        return [as_openapi_30(item) for item in node]
    if not isinstance(node, dict):
        return node
    out = {key: as_openapi_30(value) for key, value in node.items() if key != "propertyNames"}
    choices = out.get("anyOf")
    if isinstance(choices, list) and {"type": "null"} in choices:
        rest = [choice for choice in choices if choice != {"type": "null"}]
        del out["anyOf"]
        # A $ref may have no siblings in 3.0, hence allOf around a single one.
        out |= {"anyOf": rest} if len(rest) > 1 else {"allOf": rest} if "$ref" in rest[0] else rest[0]
        out["nullable"] = True
    for bound in ("minimum", "maximum"):
        exclusive = f"exclusive{bound.capitalize()}"
        if isinstance(out.get(exclusive), int | float) and not isinstance(out[exclusive], bool):
            out |= {bound: out[exclusive], exclusive: True}
    if "const" in out and not isinstance(out["const"], dict):
        out["enum"] = [out.pop("const")]
    if isinstance(out.get("examples"), list) and out["examples"]:
        out["example"] = out.pop("examples")[0]
    return out
