"""A traffic hook that sends an HTTP request."""

import ssl
from urllib.parse import quote

import httpx

from shardlift.errors import HookError
from shardlift.load_balancers.protocol import WriteOnlyLoadBalancer
from shardlift.model import Node, TrafficAction, TrafficHook, fill_placeholders, get_placeholder_values
from shardlift.model.values.addresses import format_host_port
from shardlift.timing.deadlines import active_timeout


class HttpHook(WriteOnlyLoadBalancer):
    """A hook that sends a small JSON document to a URL. It requires a 2xx response and does not follow redirects.

    Messages never include the response body, the headers or the URL's path and query, which can contain secrets.
    """

    def __init__(
        self, hook: TrafficHook, verify: ssl.SSLContext, transport: httpx.AsyncBaseTransport | None = None
    ) -> None:
        """Initialize the hook. Tests can pass `transport` to avoid network access."""
        self._hook = hook
        self._verify = verify
        self._transport = transport

    async def perform_action(self, node: Node, action: TrafficAction) -> str:
        hook = self._hook
        values = get_placeholder_values(node, action)
        url = fill_placeholders(hook.url, values, lambda value: quote(value, safe=""))
        failed = f"the traffic hook {hook.target} did not {action} {node.name}"
        endpoint = format_host_port(url)
        try:
            # httpx's timeouts would include time spent suspended. The response is closed without being read.
            async with (
                active_timeout(hook.timeout_s),
                httpx.AsyncClient(
                    timeout=None,  # noqa: S113  (`active_timeout` limits the whole call)
                    trust_env=False,
                    follow_redirects=False,
                    verify=self._verify,
                    transport=self._transport,
                ) as client,
                client.stream(hook.method, url, json=values, headers=dict(hook.headers)) as response,
            ):
                status = response.status_code
        except TimeoutError, httpx.TimeoutException:
            raise HookError(
                f"{failed}: no response within {hook.timeout_s:g} s",
                remedy=f"check that {endpoint} works, then try again",
            ) from None
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            raise HookError(
                f"{failed}: Shardlift cannot reach it ({type(error).__name__})",
                remedy=f"check that {endpoint} is reachable from this machine, then try again",
            ) from None
        if not httpx.codes.is_success(status):
            hint = ", but Shardlift does not follow redirects" if httpx.codes.is_redirect(status) else ""
            raise HookError(f"{failed}: it returned {status}{hint}", remedy="check its log, then try again")
        return f"{hook.target} returned {status}"
