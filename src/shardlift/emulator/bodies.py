"""The body of a request, for middleware that must read it before the route does."""

from __future__ import annotations

from starlette.types import Message, Receive


class Body:
    """The messages of a request, which can be read twice."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._messages: list[Message] = []

    async def __call__(self) -> Message:
        message = await self._receive()
        self._messages.append(message)
        return message

    async def again(self) -> Message:
        return self._messages.pop(0) if self._messages else await self._receive()
