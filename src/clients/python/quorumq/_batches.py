"""`client.batches`. The blocking and the asyncio interface are layers over the same coroutines."""

import dataclasses
import uuid
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator, Mapping
from typing import Any
from urllib.parse import quote

from . import _calls
from ._definition import NewTask
from ._handles import AsyncTaskHandle, TaskHandle, handles_of
from ._io import run_blocking
from ._namespace import blocking_items, items_of
from ._options import Duration, encode_json, to_seconds
from ._records import (
    Batch,
    BatchResult,
    BatchState,
    Json,
    TaskState,
    parse_batch,
    parse_batch_result,
)
from ._transport import Request, Transport

_PAGE_ITEMS = 1000
_CHANGE_PATIENCE_SECONDS = 10


def _path(batch_id: str, action: str = "") -> str:
    if not isinstance(batch_id, str) or batch_id in ("", ".", ".."):
        raise ValueError(f"batch_id: must be the id of a batch, not {batch_id!r}")
    return f"/batches/{quote(batch_id, safe='')}{action}"


def _fields(
    batch_id: str | None,
    on_success: _calls.TaskInput | None,
    on_finish: _calls.TaskInput | None,
    retention: Duration | None,
    close_within: Duration | None,
) -> Json:
    fields: dict[str, Any] = {} if batch_id is None else {"id": batch_id}
    if on_success is not None:
        fields["onSuccess"] = _calls.new_task_of(on_success).fields
    if on_finish is not None:
        fields["onFinish"] = _calls.new_task_of(on_finish).fields
    if retention is not None:
        fields["retentionSeconds"] = to_seconds("retention_seconds", retention)
    if close_within is not None:
        fields["closeWithinSeconds"] = to_seconds("close_within_seconds", close_within)
    return fields


async def _create(transport: Transport, fields: Json) -> tuple[str, bool]:
    """Returns the id, and whether it existed. A generated id makes the request safe to repeat."""
    names = [name for name in ("onSuccess", "onFinish") if name in fields]
    with transport.pipeline.creating("batch", [fields[name] for name in names]) as sent:
        follow_ups = dict(zip(names, sent, strict=True))
        body = encode_json({"id": str(uuid.uuid4()), **fields, **follow_ups})
        record = await transport.request(Request("POST", "/batches", body))
    return record["id"], "id" in fields and record.get("duplicate", False)


async def _get(transport: Transport, batch_id: str) -> Batch:
    return parse_batch(await transport.request(Request("GET", _path(batch_id))))


async def _change(transport: Transport, batch_id: str, action: str) -> Batch:
    request = Request(
        "POST",
        _path(batch_id, f"/{action}"),
        # A second retry would also run the tasks that have failed since the first.
        is_repeatable=action != "retry",
        patience_seconds=_CHANGE_PATIENCE_SECONDS,
    )
    return parse_batch(await transport.request(request))


async def _delete(transport: Transport, batch_id: str) -> None:
    await transport.request(Request("DELETE", _path(batch_id)))


async def _wait(transport: Transport, batch_id: str, timeout_seconds: Duration | None) -> Batch:
    def pending(record: Json) -> str | None:
        return None if "finishedAt" in record else f"batch {batch_id} is still {record['state']}"

    return parse_batch(await _calls.long_poll(transport, _path(batch_id), timeout_seconds, pending))


def _items(transport: Transport, path: str, name: str, state: str | None) -> AsyncIterator[Json]:
    return items_of(transport, path, name, limit=_PAGE_ITEMS, state=state)


class _BatchHandle:
    def __init__(self, transport: Transport, batch_id: str, duplicate: bool = False) -> None:
        self._transport = transport
        self.id = batch_id
        self.duplicate = duplicate
        """Whether `create` found an existing batch with this id."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"

    def _member(self, task: _calls.TaskInput) -> NewTask[Any]:
        new = _calls.new_task_of(task)
        if (other := new.fields.get("batchId", self.id)) != self.id:
            raise ValueError(f"batch_id: must be {self.id!r} or unset, not {other!r}")
        return dataclasses.replace(new, fields={**new.fields, "batchId": self.id})

    def _results(self, state: TaskState | None) -> AsyncIterator[Json]:
        return _items(self._transport, _path(self.id, "/results"), "results", state)


class BatchHandle(_BatchHandle):
    """Refers to a batch. Its calls raise QuorumQError."""

    def add[R = Any](self, tasks: Iterable[NewTask[R] | Mapping[str, Any]]) -> list[TaskHandle[R]]:
        """Like `enqueue_many`. A task fails with `batch_closed` unless the batch is open."""
        members = [self._member(one) for one in tasks]
        results = run_blocking(_calls.enqueue_many(self._transport, members))
        return handles_of(TaskHandle, self._transport, results)

    def close(self) -> Batch:
        """Declares that all tasks have been added. Fails with `batch_closed` if it is canceled."""
        return run_blocking(_change(self._transport, self.id, "close"))

    def wait(self, timeout_seconds: Duration | None = None) -> Batch:
        """Waits until the batch has finished in any way. Raises TimeoutError if the time is up."""
        return run_blocking(_wait(self._transport, self.id, timeout_seconds))

    def get(self) -> Batch:
        """Reads the state and the counts."""
        return run_blocking(_get(self._transport, self.id))

    def results(self, state: TaskState | None = None) -> Iterator[BatchResult]:
        """Reads the outcome of every task, or of those in one state, page by page."""
        return map(parse_batch_result, blocking_items(self._results(state)))

    def cancel(self) -> Batch:
        """Closes the batch, and cancels its unfinished tasks."""
        return run_blocking(_change(self._transport, self.id, "cancel"))

    def retry(self) -> Batch:
        """Retries every task that did not complete."""
        return run_blocking(_change(self._transport, self.id, "retry"))

    def delete(self) -> None:
        """Deletes a finished batch with its tasks."""
        run_blocking(_delete(self._transport, self.id))


class AsyncBatchHandle(_BatchHandle):
    """Like BatchHandle, for asyncio."""

    async def add[R = Any](
        self,
        tasks: Iterable[NewTask[R] | Mapping[str, Any]]
        | AsyncIterable[NewTask[R] | Mapping[str, Any]],
    ) -> list[AsyncTaskHandle[R]]:
        items = [one async for one in tasks] if isinstance(tasks, AsyncIterable) else tasks
        results = await _calls.enqueue_many(self._transport, [self._member(one) for one in items])
        return handles_of(AsyncTaskHandle, self._transport, results)

    async def close(self) -> Batch:
        return await _change(self._transport, self.id, "close")

    async def wait(self, timeout_seconds: Duration | None = None) -> Batch:
        return await _wait(self._transport, self.id, timeout_seconds)

    async def get(self) -> Batch:
        return await _get(self._transport, self.id)

    def results(self, state: TaskState | None = None) -> AsyncIterator[BatchResult]:
        return (parse_batch_result(one) async for one in self._results(state))

    async def cancel(self) -> Batch:
        return await _change(self._transport, self.id, "cancel")

    async def retry(self) -> Batch:
        return await _change(self._transport, self.id, "retry")

    async def delete(self) -> None:
        await _delete(self._transport, self.id)


class Batches:
    """`Client.batches`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def create(
        self,
        id: str | None = None,
        *,
        on_success: _calls.TaskInput | None = None,
        on_finish: _calls.TaskInput | None = None,
        retention_seconds: Duration | None = None,
        close_within_seconds: Duration | None = None,
    ) -> BatchHandle:
        """Creates an open batch, or returns the one that has this id.

        Args:
            id: Defaults to a random id.
            on_success: A task to create when the batch is closed and all its tasks have completed.
            on_finish: A task to create when it is closed and all have finished in any way.
            retention_seconds: How long the batch and its tasks are kept after it has finished.
            close_within_seconds: It is canceled unless it is closed in time. Defaults to 7 days.
        """
        fields = _fields(id, on_success, on_finish, retention_seconds, close_within_seconds)
        return BatchHandle(self._transport, *run_blocking(_create(self._transport, fields)))

    def handle(self, batch_id: str) -> BatchHandle:
        """Returns the handle of a known batch, without a request."""
        return BatchHandle(self._transport, batch_id)

    def list(self, state: BatchState | None = None) -> Iterator[Batch]:
        """Reads all batches, or those in one state, page by page."""
        return map(
            parse_batch, blocking_items(_items(self._transport, "/batches", "batches", state))
        )


class AsyncBatches:
    """Like Batches, for asyncio."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def create(
        self,
        id: str | None = None,
        *,
        on_success: _calls.TaskInput | None = None,
        on_finish: _calls.TaskInput | None = None,
        retention_seconds: Duration | None = None,
        close_within_seconds: Duration | None = None,
    ) -> AsyncBatchHandle:
        fields = _fields(id, on_success, on_finish, retention_seconds, close_within_seconds)
        return AsyncBatchHandle(self._transport, *await _create(self._transport, fields))

    def handle(self, batch_id: str) -> AsyncBatchHandle:
        return AsyncBatchHandle(self._transport, batch_id)

    def list(self, state: BatchState | None = None) -> AsyncIterator[Batch]:
        items = _items(self._transport, "/batches", "batches", state)
        return (parse_batch(one) async for one in items)
