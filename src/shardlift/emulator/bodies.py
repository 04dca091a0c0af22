"""Request body buffering for middleware that must read the body before the route does."""

from starlette.types import Message, Receive


class ReplayableBody:
    """An ASGI receive callable that buffers messages so that they can be read a second time."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._messages: list[Message] = []

    async def __call__(self) -> Message:
        message = await self._receive()
        self._messages.append(message)
        return message

    async def replay(self) -> Message:
        return self._messages.pop(0) if self._messages else await self._receive()
