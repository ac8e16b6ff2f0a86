"""The blocking and the asyncio handle of a task that a relay may have yet to create."""

import time
from collections.abc import AsyncIterator, Iterator
from typing import Any, NoReturn

from . import _calls, _kit
from ._calls import Created
from ._definition import NewTask, TaskDefinition
from ._errors import QuorumQError
from ._handles import AsyncTaskHandle, TaskHandle
from ._io import run_blocking
from ._options import Duration, to_seconds
from ._output import OutputChunk
from ._records import SentSignal, Task
from ._transport import Transport

# The pause between lookups grows from the first to the second value.
_PAUSE_SECONDS = (0.02, 0.5)


class _OutboxHandle:
    def __init__(
        self,
        transport: Transport,
        task: TaskDefinition[Any, Any],
        key: str,
        new: NewTask[Any] | None = None,
    ) -> None:
        self._transport, self._definition = transport, task
        # Another task may have taken the caller's key.
        self._new = new if new and "idempotencyKey" in new.fields else None
        self._created: Created | None = None
        self.queue = task.name
        self.idempotency_key = key
        """The caller's key, or a generated one, for `tasks.handle`. Empty for a unique task."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.queue} {self.idempotency_key}>"

    @property
    def id(self) -> NoReturn:
        advice = "store its idempotency_key, or call created() after the commit"
        raise AttributeError(f"id: a task that is enqueued in a transaction has none yet; {advice}")

    async def _find(self, timeout: Duration | None) -> Created:
        transport, key, server = self._transport, self.idempotency_key, _kit.current
        if not key:
            reason = "which task holds the key is decided after the commit"
            raise ValueError(f"unique_key: with tx, the task has no handle, because {reason}")
        limit = transport.cluster.timeout_seconds if timeout is None else timeout
        deadline, pause = time.monotonic() + to_seconds("timeout_seconds", limit), _PAUSE_SECONDS[0]
        if server and not self._created:
            await transport.io.call(server._relay)
        while self._created is None:
            if record := await _calls.find(transport, key, self.queue):
                if self._new and not _calls.has_payload(record, self._new):
                    text = f"the idempotency key belongs to {record['id']}, with another payload"
                    raise QuorumQError("idempotency_conflict", text)
                self._created = _calls.known_task(self._definition, record["id"])
            elif server or (left := deadline - time.monotonic()) <= 0:
                causes = "its transaction has not committed, no relay runs, or its row was refused"
                raise TimeoutError(f"the task {key} does not exist yet: {causes}")
            else:
                await transport.io.sleep(min(pause, left))
                pause = min(2 * pause, _PAUSE_SECONDS[1])
        return self._created

    async def _result(self, timeout: Duration | None) -> Any:
        start, created = time.monotonic(), await self._find(timeout)
        if timeout is not None:
            timeout = max(to_seconds("timeout_seconds", timeout) - (time.monotonic() - start), 0)
        return await _calls.result(self._transport, created, timeout)


class OutboxHandle[R = Any](_OutboxHandle):
    """A task that was enqueued with `tx`. After the commit, each method waits for `created`."""

    def created(self, timeout_seconds: Duration | None = None) -> TaskHandle[R]:
        """Waits until a relay has created the task, by default for the client's timeout.

        Raises TimeoutError, for example after a rollback, and ValueError for a unique task.
        """
        return TaskHandle(self._transport, run_blocking(self._find(timeout_seconds)))

    def result(self, timeout_seconds: Duration | None = None) -> R:
        value: R = run_blocking(self._result(timeout_seconds))
        return value

    def output(self) -> Iterator[OutputChunk]:
        return self.created().output()

    def get(self) -> Task:
        return self.created().get()

    def cancel(self, *, force: bool = False) -> Task:
        return self.created().cancel(force=force)

    def signal(
        self, name: str, payload: object = None, *, signal_id: str | None = None
    ) -> SentSignal:
        return self.created().signal(name, payload, signal_id=signal_id)


class AsyncOutboxHandle[R = Any](_OutboxHandle):
    """Like OutboxHandle, for asyncio."""

    async def created(self, timeout_seconds: Duration | None = None) -> AsyncTaskHandle[R]:
        return AsyncTaskHandle(self._transport, await self._find(timeout_seconds))

    async def result(self, timeout_seconds: Duration | None = None) -> R:
        value: R = await self._result(timeout_seconds)
        return value

    async def output(self) -> AsyncIterator[OutputChunk]:
        async for chunk in (await self.created()).output():
            yield chunk

    async def get(self) -> Task:
        return await (await self.created()).get()

    async def cancel(self, *, force: bool = False) -> Task:
        return await (await self.created()).cancel(force=force)

    async def signal(
        self, name: str, payload: object = None, *, signal_id: str | None = None
    ) -> SentSignal:
        return await (await self.created()).signal(name, payload, signal_id=signal_id)
