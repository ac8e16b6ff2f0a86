"""The output of a task.

A writer keeps the text that its handler has written to each part, compares it with the text that
the server has, and sends the difference. An append names the position at which the output must
end. After any doubt the writer reads the output again, so neither a repeated request nor a replay
stores text twice.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from ._codec import CodecError
from ._errors import FailTask, QuorumQError
from ._records import data_of

# The server's bound, and the characters of a chunk, which fit its bound in any encoding.
_OUTPUT_BYTES = 1024 * 1024
_CHUNK_CHARS = 4096

Exchange = Callable[[str, dict[str, Any]], Awaitable[Any]]
"""Sends a GET or a POST with these fields to the route of the task's output."""


@dataclass(frozen=True)
class OutputChunk:
    """The output is the text of all parts, in the order in which they first appear."""

    part: str
    """Empty in a handler without steps."""
    replaces: bool
    """Whether a later attempt has written something else, and the part's earlier text is void."""
    text: str


def chunks_of(page: dict[str, Any]) -> list[OutputChunk]:
    """Raises CodecError for a text that is still encoded."""
    chunks = page["chunks"]
    return [OutputChunk(one["part"], one["replaces"], data_of(one, "text")) for one in chunks]


class OutputWriter:
    """`write` works on any thread. The other methods run on the worker's event loop."""

    def __init__(self) -> None:
        self.part = ""
        """The part for text outside steps. It is the same whenever a replay gets here."""
        self._is_due = False
        self.on_due: Callable[[], None] = lambda: None
        self._writing = threading.Lock()
        self._sending = asyncio.Lock()
        # The text of the handler and of its running steps, and the parts whose text may differ.
        self._written: dict[str, str] = {}
        self._unsent: dict[str, None] = {}
        self._chars = 0
        self._is_full = False
        self._stored: dict[str, str] | None = None
        self._position = 0

    def write(self, part: str, text: str) -> None:
        with self._writing:
            self._is_full |= self._chars + len(text) > _OUTPUT_BYTES
            if self._is_full:
                raise FailTask(f"the output of a task holds at most {_OUTPUT_BYTES} bytes")
            self._chars += len(text)
            self._written[part] = self._written.get(part, "") + text
            self._unsent[part] = None
            was_due, self._is_due = self._is_due, True
        if not was_due:
            self.on_due()

    async def end(self, exchange: Exchange, part: str, *, has_succeeded: bool) -> None:
        """Ends the attempt of a step. The next one writes the part from its start."""
        if part not in self._written:
            return
        try:
            await self.flush(exchange, lambda one: has_succeeded and one == part)
        except QuorumQError:
            if has_succeeded:
                raise
        with self._writing:
            self._chars -= len(self._written.pop(part, ""))
            self._unsent.pop(part, None)

    async def flush(
        self, exchange: Exchange, is_complete: Callable[[str], bool] = lambda _: False
    ) -> None:
        """Stores all text. A part that is complete loses what an earlier attempt had beyond it."""
        async with self._sending:
            self._is_due = False
            if not self._written:
                return
            while True:
                try:
                    return await self._send_difference(exchange, is_complete)
                except QuorumQError as error:
                    self._stored = None
                    self._is_full |= error.code == "payload_too_large"
                    if error.code != "precondition_failed":
                        raise
                except CodecError as error:
                    # It fails the attempt. Another worker may have the key.
                    raise QuorumQError("internal", str(error)) from error

    async def _send_difference(
        self, exchange: Exchange, is_complete: Callable[[str], bool]
    ) -> None:
        with self._writing:
            texts = [(part, self._written[part]) for part in self._unsent]
        if self._stored is None:
            self._stored = await self._read(exchange)
        stored = self._stored
        for part, text in texts:
            while (old := stored.get(part, "")) != text:
                if old.startswith(text) and not is_complete(part):
                    break
                start = len(old) if text.startswith(old) else 0
                fields = {
                    "part": part,
                    "replaces": start < len(old),
                    "text": text[start : start + _CHUNK_CHARS],
                    "position": self._position,
                }
                self._position = (await exchange("POST", fields))["position"]
                stored[part] = text[: start + _CHUNK_CHARS]
            with self._writing:
                if stored.get(part) == self._written.get(part):
                    self._unsent.pop(part, None)

    async def _read(self, exchange: Exchange) -> dict[str, str]:
        parts: dict[str, str] = {}
        page = {"position": 0, "hasMore": True}
        while page["hasMore"]:
            page = await exchange("GET", {"position": page["position"]})
            for chunk in chunks_of(page):
                before = "" if chunk.replaces else parts.get(chunk.part, "")
                parts[chunk.part] = before + chunk.text
        self._position = page["position"]
        return parts
