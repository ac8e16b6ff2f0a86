"""Merges the step operations of all tasks of a worker into requests to POST /tasks/steps."""

import asyncio
import contextvars
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ._errors import QuorumQError
from ._options import encode_json
from ._records import Json
from ._transport import Request, Retries, Transport, error_of_body

_REQUESTS = 4
_REQUEST_ITEMS = 1000
_REQUEST_BYTES = 1024 * 1024
# As long as a tentative suspension lasts.
_ASIDE_SECONDS = 60


@dataclass(frozen=True)
class _Item:
    body: bytes
    retries: Retries
    response: asyncio.Future[Json | QuorumQError]


class StepBatcher:
    """Runs on the worker's event loop. It holds at most one item per step call in progress."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self._queue: deque[_Item] = deque()
        self._senders: set[asyncio.Task[None]] = set()
        self.asides: set[asyncio.Task[None]] = set()

    def send_aside(self, fields: Json) -> None:
        """Sends an item that follows a tentative suspension, without waiting for its outcome."""

        async def send() -> None:
            with suppress(QuorumQError):
                await self.send(fields, lambda: deadline - time.monotonic())

        deadline = time.monotonic() + _ASIDE_SECONDS
        self.asides.add(job := asyncio.create_task(send()))
        job.add_done_callback(self.asides.discard)

    async def send(self, fields: Json, seconds_left: Callable[[], float]) -> Json:
        """Returns the response to one item. Every operation is safe to repeat."""
        body = encode_json(fields)
        retries = Retries(0, is_repeatable=True, reports_doubt=False)
        while True:
            retries.deadline = time.monotonic() + seconds_left()
            item = _Item(body, retries, asyncio.get_running_loop().create_future())
            self._queue.append(item)
            self._senders = {one for one in self._senders if not one.done()}
            if len(self._senders) < _REQUESTS:
                # It also sends the items of other handlers, so it must not have this one's context.
                self._senders.add(contextvars.Context().run(asyncio.create_task, self._drain()))
            response = await item.response
            if not isinstance(response, QuorumQError):
                return response
            if response.code == "rate_limited" and fields["op"] == "invoke":
                raise response  # The quota may be full of tasks that wait for this task's slot.
            await asyncio.sleep(retries.delay_after(response))

    async def _drain(self) -> None:
        while self._queue:
            batch = [self._queue.popleft()]
            size = len(batch[0].body)
            while self._queue and len(batch) < _REQUEST_ITEMS:
                if (size := size + len(self._queue[0].body)) > _REQUEST_BYTES:
                    break
                batch.append(self._queue.popleft())
            try:
                responses = await self._attempt(batch)
            except Exception as error:
                failure = QuorumQError("internal", f"unexpected response to steps: {error!r}")
                responses = [failure] * len(batch)
            for item, response in zip(batch, responses, strict=True):
                if not item.response.done():
                    item.response.set_result(response)

    async def _attempt(self, batch: list[_Item]) -> list[Json | QuorumQError]:
        body = b'{"items":[%b]}' % b",".join(one.body for one in batch)
        deadline = max(time.monotonic() + 1, *(one.retries.deadline for one in batch))
        failures = max(one.retries.count for one in batch)
        try:
            response = await self.transport.attempt(
                Request("POST", "/tasks/steps", body), deadline, failures
            )
        except QuorumQError as error:
            is_of_item = error.code in (
                "payload_too_large",
                "invalid_argument",
                "permission_denied",
            )
            if not is_of_item or len(batch) == 1:
                return [error] * len(batch)
            # One task's invalid item must not fail the other tasks.
            half = len(batch) // 2
            return await self._attempt(batch[:half]) + await self._attempt(batch[half:])
        results = zip(batch, response["results"], strict=True)
        return [error_of_body(one) if "code" in one else one for _, one in results]
