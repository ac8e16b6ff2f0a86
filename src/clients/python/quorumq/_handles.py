"""The blocking and the asyncio handle of a task."""

from collections.abc import Sequence
from typing import Generic, TypeVar

from . import _calls
from ._calls import Created
from ._definition import R
from ._errors import BulkError, QuorumQError
from ._io import run_blocking
from ._options import Duration
from ._records import SentSignal, Task
from ._transport import Transport

H = TypeVar("H", bound="_Handle")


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

    async def _signal(self, name: str, payload: object, signal_id: str | None) -> SentSignal:
        signals = self._created.signals
        return await _calls.signal(
            self._transport, self.id, None, name, payload, signal_id, signals
        )


class TaskHandle(_Handle, Generic[R]):
    """Refers to a task whose result has the type R."""

    def result(self, timeout_seconds: Duration | None = None) -> R:
        """Waits until the task has finished, by default without a time limit.

        Raises TaskFailedError unless it completed, and TimeoutError if the time is up first.
        """
        value: R = run_blocking(_calls.result(self._transport, self._created, timeout_seconds))
        return value

    def get(self) -> Task:
        return run_blocking(_calls.get(self._transport, self.id))

    def cancel(self, *, force: bool = False) -> Task:
        return run_blocking(_calls.cancel(self._transport, self.id, force))

    def signal(
        self, name: str, payload: object = None, *, signal_id: str | None = None
    ) -> SentSignal:
        """See `Tasks.signal`. Raises ValueError unless the definition's `signals` allow it."""
        return run_blocking(self._signal(name, payload, signal_id))


class AsyncTaskHandle(_Handle, Generic[R]):
    """Like TaskHandle, for asyncio."""

    async def result(self, timeout_seconds: Duration | None = None) -> R:
        value: R = await _calls.result(self._transport, self._created, timeout_seconds)
        return value

    async def get(self) -> Task:
        return await _calls.get(self._transport, self.id)

    async def cancel(self, *, force: bool = False) -> Task:
        return await _calls.cancel(self._transport, self.id, force)

    async def signal(
        self, name: str, payload: object = None, *, signal_id: str | None = None
    ) -> SentSignal:
        return await self._signal(name, payload, signal_id)


def handles_of(
    kind: type[H], transport: Transport, results: Sequence[Created | QuorumQError]
) -> list[H]:
    handles = [kind(transport, one) if isinstance(one, Created) else one for one in results]
    created = [one for one in handles if not isinstance(one, QuorumQError)]
    if len(created) < len(handles):
        raise BulkError(handles)
    return created
