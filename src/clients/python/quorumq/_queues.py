"""`client.queues`."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Unpack

from ._namespace import Namespace, blocking, blocking_list, items_of, parse, path_of
from ._options import Duration, to_seconds
from ._records import FailureReason, Json
from ._settings import QueueSettings, decode_settings, encode_settings


@dataclass(frozen=True)
class Queue:
    """The state and the task counts of a queue."""

    queue: str
    ready: int
    delayed: int
    waiting: int
    leased: int
    completed: int
    failed: int
    canceled: int
    created_per_second: float
    completed_per_second: float
    failed_per_second: float
    oldest_ready_age_ms: int
    paused: bool
    paused_until: datetime | None
    closed: bool
    breaker_open_until: datetime | None
    blocked_keys: tuple[str, ...]
    raw: Json = field(repr=False)
    """All fields, as the HTTP API returned them."""


@dataclass(frozen=True)
class BlockedKey:
    """A fairness key of an ordered queue whose later tasks a failed one holds back."""

    fairness_key: str
    task_id: str
    failure_reason: FailureReason
    since: datetime
    waiting: int


def _settings_of(record: Json) -> QueueSettings:
    settings: QueueSettings = decode_settings(QueueSettings, record)
    return settings


class AsyncQueues(Namespace):
    """`AsyncClient.queues`. Its calls require the role `admin`."""

    async def get(self, queue: str) -> Queue:
        """Reads a queue's state and task counts. All counts are 0 if it was never used."""
        return parse(Queue, await self._call("GET", path_of("/queues/{}/stats", queue)))

    def list(self) -> AsyncIterator[Queue]:
        """Reads all queues, by name."""
        return (parse(Queue, one) async for one in items_of(self._transport, "/queues", "queues"))

    async def get_settings(self, queue: str) -> QueueSettings:
        """Reads a queue's settings. An absent one has the server's default."""
        return _settings_of(await self._call("GET", path_of("/queues/{}", queue)))

    async def set(self, queue: str, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Replaces all settings. Omitted ones follow the queue's definition, or else the server."""
        fields = encode_settings(QueueSettings, settings)
        return _settings_of(await self._call("PUT", path_of("/queues/{}", queue), fields))

    async def update(
        self, queue: str, change: Callable[[QueueSettings], QueueSettings]
    ) -> QueueSettings:
        """Replaces the settings by `change(current)`, without overwriting a concurrent change.

        After a conflict or a lost response, `change` is called again, possibly with its own result.
        """
        return _settings_of(await self._update(path_of("/queues/{}", queue), QueueSettings, change))

    async def pause(self, queue: str, seconds: Duration | None = None) -> None:
        """Stops claims, by default until `resume`. Running tasks are not affected."""
        fields = {} if seconds is None else {"seconds": to_seconds("seconds", seconds)}
        await self._call("POST", path_of("/queues/{}/pause", queue), fields)

    async def resume(self, queue: str) -> None:
        """Resumes a paused queue."""
        await self._call("POST", path_of("/queues/{}/resume", queue))

    async def close(self, queue: str) -> None:
        """Rejects new tasks with `queue_closed`, while workers finish the others."""
        await self._call("POST", path_of("/queues/{}/close", queue))

    async def open(self, queue: str) -> None:
        """Reopens a closed queue."""
        await self._call("POST", path_of("/queues/{}/open", queue))

    def list_blocked_keys(self, queue: str) -> AsyncIterator[BlockedKey]:
        """Reads the keys of an ordered queue that a failed task blocks."""
        items = items_of(self._transport, path_of("/queues/{}/blocked-keys", queue), "keys")
        return (parse(BlockedKey, one) async for one in items)

    async def skip(self, queue: str, fairness_key: str) -> None:
        """Lets a blocked key continue. The task that blocked it stays failed."""
        path = path_of("/queues/{}/skip", queue)
        await self._call("POST", path, {"fairnessKey": fairness_key}, is_repeatable=False)


class Queues(Namespace):
    """`Client.queues`. Its calls require the role `admin`."""

    get = blocking(AsyncQueues.get)
    list = blocking_list(AsyncQueues.list)
    get_settings = blocking(AsyncQueues.get_settings)
    set = blocking(AsyncQueues.set)
    update = blocking(AsyncQueues.update)
    pause = blocking(AsyncQueues.pause)
    resume = blocking(AsyncQueues.resume)
    close = blocking(AsyncQueues.close)
    open = blocking(AsyncQueues.open)
    list_blocked_keys = blocking_list(AsyncQueues.list_blocked_keys)
    skip = blocking(AsyncQueues.skip)
