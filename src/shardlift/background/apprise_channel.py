"""Notifications to any service that Apprise supports, such as Telegram, Teams or PagerDuty."""

import asyncio
import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import structlog

from shardlift.config.text_files import decode_text, read_file_or_stdin
from shardlift.errors import UsageError
from shardlift.timing.deadlines import active_timeout

if TYPE_CHECKING:  # optional dependency
    from apprise import Apprise

_FIELD = "SHARDLIFT_NOTIFY_APPRISE"
_TIMEOUT_S = 60.0
_TYPES = {"started": "info", "finished": "success", "failed": "failure"}

_log = structlog.get_logger(__name__)


def create_apprise_receivers(setting: str) -> tuple[Apprise, ...]:
    """Return a receiver for each Apprise URL in the setting, or in the file that the setting points to.

    Raises UsageError. Error messages never include a URL, because the URLs contain secrets.
    """
    try:
        from apprise import Apprise  # noqa: PLC0415 - optional dependency
    except ImportError:
        raise UsageError(
            f"{_FIELD} is set, but Apprise is not installed",
            field=_FIELD,
            remedy="install Shardlift with the `apprise` extra; see `shardlift docs production`",
        ) from None
    logging.getLogger("apprise").propagate = False  # Apprise logs the secret URLs
    receivers = []
    for number, url in enumerate(_read_urls(setting), 1):
        receiver = Apprise()
        if not receiver.add(url):
            raise UsageError(
                f"URL {number} in {_FIELD} is not a valid Apprise URL",
                field=_FIELD,
                value=f"{url.partition('://')[0]}://...",
                remedy="correct it; the Apprise documentation lists the URL format of each service",
            )
        receivers.append(receiver)
    return tuple(receivers)


def _read_urls(setting: str) -> list[str]:
    if "://" in setting:
        return [setting]
    try:
        lines = [line.strip() for line in decode_text(read_file_or_stdin(setting, _FIELD)).splitlines()]
    except ValueError as error:
        raise UsageError(
            f"the file in {_FIELD} cannot be read: {error}",
            field=_FIELD,
            value=setting,
            remedy="specify an Apprise URL, or a file with one URL per line",
        ) from None
    urls = [line for line in lines if line and not line.startswith("#")]
    if not urls:
        raise UsageError(
            f"the file in {_FIELD} contains no URL",
            field=_FIELD,
            value=setting,
            remedy="write one Apprise URL per line",
        )
    return urls


async def send_apprise_notification(receivers: tuple[Apprise, ...], content: Mapping[str, Any]) -> None:
    """Send a notification to all receivers in parallel. Raises ConnectionError if none accepts it.

    A partial failure is only logged, because a retry would send duplicates to the receivers that accepted it.
    """
    title = f"Shardlift: {content['cluster']}: {content['event']}"
    kind = _TYPES.get(content["event"], "warning")
    # The threads always finish, because Apprise times out each request after a few seconds.
    calls = [
        asyncio.to_thread(receiver.notify, content["text"], title=title, notify_type=kind, body_format="text")
        for receiver in receivers
    ]
    async with active_timeout(_TIMEOUT_S):
        accepted = await asyncio.gather(*calls)
    refused = [str(receiver[0].service_name) for receiver, done in zip(receivers, accepted, strict=True) if not done]
    if len(refused) == len(receivers):
        raise ConnectionError(f"no service accepted it: {', '.join(refused)}")
    if refused:
        _log.warning("notice_not_sent", channel="apprise", error=f"not accepted by {', '.join(refused)}")
