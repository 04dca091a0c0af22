"""Writing to a pipe or socket whose other end may be gone."""

from asyncio import StreamWriter


def write_if_open(writer: StreamWriter, data: bytes) -> None:
    """Write the data, or drop it if the stream is closed. The next read or drain then reports that.

    asyncio's own loop does the same, but uvloop, which servers and workers use, would raise RuntimeError.
    """
    if not writer.is_closing():
        writer.write(data)
