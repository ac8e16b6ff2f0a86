"""The blocking and the asyncio handle of a task."""

from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

from . import _calls
from ._calls import Created
from ._errors import BulkError, QuorumQError
from ._io import run_blocking
from ._options import Duration
from ._output import OutputChunk, chunks_of
from ._records import SentSignal, Task
from ._transport import Request, Transport

_OUTPUT_POLL_SECONDS = 0.2


class _Handle:
    def __init__(self, transport: Transport, created: Created) -> None:
        self._transport = transport
        self._created = created
        self.id = created.id
        self.duplicate = created.duplicate
        """Whether the idempotency key or the unique key matched an existing task."""
        self.outcome = created.outcome
        """For a unique task: created, kept, replaced or postponed."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"

    async def _next_output(self, position: int) -> tuple[list[OutputChunk], int | None]:
        """Waits for chunks. Returns them with the next position, which is None after the last."""
        while True:
            path = f"{_calls.task_path(self.id, '/output')}?position={position}"
            page = await self._transport.request(Request("GET", path))
            position = page["position"]
            if page["chunks"] or page["isComplete"]:
                return chunks_of(page), None if page["isComplete"] else position
            await self._transport.io.sleep(_OUTPUT_POLL_SECONDS)

    async def _signal(self, name: str, payload: object, signal_id: str | None) -> SentSignal:
        signals = self._created.signals
        return await _calls.signal(
            self._transport, self.id, None, name, payload, signal_id, signals
        )


class TaskHandle[R = Any](_Handle):
    """Refers to a task whose result has the type R."""

    def result(self, timeout_seconds: Duration | None = None) -> R:
        """Waits until the task has finished, by default without a time limit.

        Raises TaskFailedError unless it completed, and TimeoutError if the time is up first.
        """
        value: R = run_blocking(_calls.result(self._transport, self._created, timeout_seconds))
        return value

    def output(self) -> Iterator[OutputChunk]:
        """Yields the task's output from its start, until the task has finished in any state."""
        position: int | None = 0
        while position is not None:
            chunks, position = run_blocking(self._next_output(position))
            yield from chunks

    def get(self) -> Task:
        return run_blocking(_calls.get(self._transport, self.id))

    def cancel(self, *, force: bool = False) -> Task:
        return run_blocking(_calls.cancel(self._transport, self.id, force))

    def signal(
        self, name: str, payload: object = None, *, signal_id: str | None = None
    ) -> SentSignal:
        """See `Tasks.signal`. Raises ValueError unless the definition's `signals` allow it."""
        return run_blocking(self._signal(name, payload, signal_id))


class AsyncTaskHandle[R = Any](_Handle):
    """Like TaskHandle, for asyncio."""

    async def result(self, timeout_seconds: Duration | None = None) -> R:
        value: R = await _calls.result(self._transport, self._created, timeout_seconds)
        return value

    async def output(self) -> AsyncIterator[OutputChunk]:
        position: int | None = 0
        while position is not None:
            chunks, position = await self._next_output(position)
            for chunk in chunks:
                yield chunk

    async def get(self) -> Task:
        return await _calls.get(self._transport, self.id)

    async def cancel(self, *, force: bool = False) -> Task:
        return await _calls.cancel(self._transport, self.id, force)

    async def signal(
        self, name: str, payload: object = None, *, signal_id: str | None = None
    ) -> SentSignal:
        return await self._signal(name, payload, signal_id)


def handles_of[H: _Handle](
    kind: type[H], transport: Transport, results: Sequence[Created | QuorumQError]
) -> list[H]:
    handles = [kind(transport, one) if isinstance(one, Created) else one for one in results]
    created = [one for one in handles if not isinstance(one, QuorumQError)]
    if len(created) < len(handles):
        raise BulkError(handles)
    return created
