"""Parsing of deprecation log lines in the engines' text, JSON and ECS layouts."""

import json
import re
from dataclasses import dataclass
from datetime import UTC, datetime

# [time][level][logger] [node] [product] message. The product, which can be empty, came with Elasticsearch 7.16.
_TEXT = re.compile(
    r"\[(?P<time>[^\]]{1,40})\]\[[A-Z ]{4,11}\]\[(?P<logger>[\w.$]{1,200}) {0,25}\] (?:\[[^\]]{0,200}\] )?"
    r"(?:\[(?P<product>|kibana|fleet|beats|logstash)\] )?(?P<message>.*)"
)
# Elasticsearch 8 passes a map, which an older version's text appender prints as key="value", without escaping.
_MAP_START = 'data_stream.dataset="'
_MAP_MESSAGE = '" message="'  # the last key
_MAP_CLIENT = re.compile(r'x_opaque_id="(.{0,200}?)" event\.code="')
_MAP_PRODUCT = re.compile(r'elastic_product_origin="([^"]{0,200})"')
_LOGGER = re.compile(r"org\.(?:elastic|open)search\.deprecation\.|o\.[eo]\.d\.")
# The loggers of these classes in the package `discovery` have the same abbreviation. They are in a container's log.
_DISCOVERY_LOGGER = re.compile(r"o\.[eo]\.d\.(?:\w+$|z\.|\w\.\w*(?:HostsProvider|Discovery|Ec2|Gce|Azure))")


@dataclass(frozen=True, slots=True)
class DeprecationEntry:
    """One line of the log.

    `source`: the simple name of the class that logged it.
    `client`, `product`: the request's `X-Opaque-Id` and `X-Elastic-Product-Origin` headers, or empty strings.
    """

    logged_at: datetime
    has_time_zone: bool
    source: str
    message: str
    client: str = ""
    product: str = ""
    is_opensearch: bool = False


def parse_entry(line: str) -> DeprecationEntry | None:
    """Return the line's entry, or None if it belongs to another log. Raises ValueError for an unknown layout."""
    try:
        fields = _unpack_map(_read_fields(line))
        written_at = datetime.fromisoformat(fields.get("time", ""))
        logged_at = written_at.astimezone(UTC) if written_at.tzinfo else written_at.replace(tzinfo=UTC)
    except (OverflowError, RecursionError) as error:
        raise ValueError("the line has an invalid time, or is nested too deeply") from error
    logger = fields["logger"]
    if "." not in logger or not fields["message"]:
        raise ValueError("the line lacks its message, or the logger's package")
    if not _LOGGER.match(logger) or _DISCOVERY_LOGGER.match(logger):
        return None
    return DeprecationEntry(
        logged_at,
        has_time_zone=written_at.tzinfo is not None,
        source=logger.rpartition(".")[2],
        message=fields["message"],
        client=fields.get("client", ""),
        product=fields["product"],
        is_opensearch=logger.startswith(("org.opensearch.", "o.o.")),
    )


def _unpack_map(fields: dict[str, str]) -> dict[str, str]:
    """Return the fields with the message, client and product from the map that stands in place of the message."""
    text = fields.get("message", "")
    if not text.startswith(_MAP_START):
        return fields
    head, _, message = text.partition(_MAP_MESSAGE)
    matches = {"client": _MAP_CLIENT.search(head), "product": _MAP_PRODUCT.search(head)}
    return {
        **fields,
        "message": message.removesuffix('"'),
        **{key: match[1] for key, match in matches.items() if match},
    }


def _read_fields(line: str) -> dict[str, str]:
    if not line.startswith("{"):
        match = _TEXT.match(line)
        return match.groupdict("") if match else {}
    record = json.loads(line, strict=False)

    def get_first(*names: str) -> str:
        return next((str(record[name]) for name in names if record.get(name)), "")

    return {
        "time": get_first("@timestamp", "timestamp"),
        "logger": get_first("log.logger", "component"),
        "message": get_first("message"),
        "client": get_first("elasticsearch.http.request.x_opaque_id", "x-opaque-id"),
        "product": get_first("elasticsearch.elastic_product_origin"),
    }
