"""Supervises one claimed task: its heartbeats, its time limit, its steps and its settlement."""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextlib import suppress
from datetime import datetime
from typing import Any

from . import _kit
from ._calls import step_path, task_path
from ._definition import TaskDefinition
from ._errors import AbortReason, FailTask, QuorumQError
from ._options import encode_json
from ._records import Json
from ._runner import Execution
from ._settlement import ABANDON, Settlement, failure, is_shutdown, plain_failure
from ._step_batcher import StepBatcher
from ._step_execution import StepExecution, warn_of_parked
from ._transport import Request, Transport
from ._workflows import read_results

logger = logging.getLogger("quorumq.worker")

# How long a handler may take to end after its time limit, the grace period or its suspension.
ABORT_SECONDS = 2
# Only a heartbeat reveals a cancellation, after which the server keeps the permits for 10 s.
_HEARTBEAT_SECONDS_MAX = 5
# When the handler of a canceled child is aborted, and when it is given up. Its parent waits for it.
_CANCEL_GRACE_SECONDS = 10
_CANCEL_SECONDS_MAX = 30
_REPORT_SECONDS = 1
_OUTPUT_SECONDS = 0.1
_REQUEST_SECONDS_MIN = 5
_STALL_SECONDS = 1
# Half of the time after which the server ends a tentative suspension.
_STAY_SECONDS = 30
# Each parked handler may occupy threads.
_PARKED_MAX = 200


async def release(transport: Transport, record: Json) -> None:
    """Returns a claimed task whose handler has not started."""
    try:
        await transport.request(_request_of(record, "abandon", {}))
    except QuorumQError as error:
        if error.code not in ("lease_lost", "not_found"):
            logger.warning("could not return task %s: %s", record["id"], error)


def _request_of(record: Json, route: str, fields: Json) -> Request:
    holder = {"leaseToken": record["leaseToken"], "workerId": record["workerId"]}
    body = encode_json({**fields, **holder})
    return Request("POST", task_path(record["id"], f"/{route}"), body, reports_doubt=False)


class Lease:
    """Runs on the worker's event loop. It is also the StepLink of its handler."""

    def __init__(
        self,
        batcher: StepBatcher,
        parked: dict[str, Lease],
        execution: Execution,
        time_limit: float | None,
    ) -> None:
        self._batcher = batcher
        self._transport = batcher.transport
        self.pipeline = batcher.transport.pipeline
        # The worker's parked handlers by task id, from the oldest.
        self._parked = parked
        self._execution = execution
        self.task = task = execution.context.task
        self._holder = {"taskId": task.id, "leaseToken": task.raw["leaseToken"]}
        self._extra = execution.context.logger.extra
        self._name = f"task {task.id} of the queue {task.queue}"
        self.time_limit: float | None = task.raw.get("timeLimitSeconds", time_limit)
        # Both times are from the server's clock.
        until = datetime.fromisoformat(task.raw["leaseUntil"])
        self._seconds = (until - task.updated_at).total_seconds()
        self.started_at = self._renewed_at = time.monotonic()
        self._is_lost = False
        # Whether it is a canceled child without steps. Once those are opened, they handle a cancel.
        self._is_canceled = False
        self._is_opened = False
        self.loop = asyncio.get_running_loop()
        # Resolved when the handler has ended, or is no longer waited for.
        self._over = asyncio.Event()
        self._over_at = math.inf
        self._lacks_space = False
        self._time_limit_timer: asyncio.TimerHandle | None = None
        # The limit does not run during the requests of the steps, and then has these seconds left.
        self._requests = 0
        self._time_left: float | None = None
        # How the steps have given up the task. The handler's outcome is then ignored.
        self._departure: Settlement | None = None
        self._is_suspended = False
        self._resumption: Json | None = None
        self.is_stopping = False
        self.parked_at = 0.0
        """When its handler was parked, in monotonic seconds; 0 = never."""
        self.is_settled = False
        """Whether the server has confirmed the end of the lease."""
        self._output = execution.state.output
        self._output.on_due = self._on_output
        self._output_jobs: set[asyncio.Task[None]] = set()

    @property
    def is_stalled(self) -> bool:
        """Whether its handler has ended long ago, and it still waits for its shard."""
        is_late = time.monotonic() - self._over_at > _STALL_SECONDS
        return is_late and self._execution.done.done() and not self._lacks_space

    def stop(self) -> None:
        self.is_stopping = True
        self._execution.notify(StepExecution.stop)

    def abort(self, reason: AbortReason) -> None:
        """Signals the handler, and gives it ABORT_SECONDS to end."""
        if not self._execution.done.done() and self._departure is None:
            self._execution.abort(reason)
            self.loop.call_later(ABORT_SECONDS, self._over.set)

    def drop(self) -> None:
        """Unwinds a parked handler."""
        if self._parked.get(self.task.id) is self:
            del self._parked[self.task.id]
            self._execution.notify(StepExecution.unpark)
            self.loop.call_later(ABORT_SECONDS, self._end_handler)

    async def send(self, operation: str, fields: Json) -> Json:
        async def send() -> Json:
            self._is_opened |= operation == "open"
            try:
                await self._store_output_before(operation, fields)
                return await self._send_item(operation, fields)
            except QuorumQError as error:
                if error.code in ("lease_lost", "not_found") and not self._over.is_set():
                    await self._lost()
                raise

        return await self._on_loop(send)

    async def _store_output_before(self, operation: str, fields: Json) -> None:
        """No replay writes the output of a finished step or round again."""
        if operation in ("save", "fail"):
            part = f"step:{fields['name']}"
            await self._output.end(self._exchange_output, part, has_succeeded=operation == "save")
        elif operation == "checkpoint":
            await self._output.flush(self._exchange_output)

    def _on_output(self) -> None:
        async def send() -> None:
            await asyncio.sleep(_OUTPUT_SECONDS)
            if not self._over.is_set():
                with suppress(QuorumQError):  # It recurs in a later flush, which reports it.
                    await self._output.flush(self._exchange_output)

        def start() -> None:
            self._output_jobs.add(job := self.loop.create_task(send()))
            job.add_done_callback(self._output_jobs.discard)

        with suppress(RuntimeError):  # The worker has stopped.
            self.loop.call_soon_threadsafe(start)

    async def _exchange_output(self, method: str, fields: Json) -> Any:
        path = task_path(self.task.id, "/output")
        if method == "GET":
            request = Request(method, f"{path}?position={fields['position']}")
        else:
            fields = self.pipeline.with_encoded(fields, "text", "output", self.task.queue)
            body = encode_json({**fields, "leaseToken": self._holder["leaseToken"]})
            request = Request(method, path, body, reports_doubt=False)
        return await self._with_space(
            lambda: self._transport.request(request, self._seconds_left())
        )

    async def _with_space(self, send: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """Waits for disk space under the lease and in its slot. Giving up would repeat work."""
        interval = min(self._seconds / 3, _HEARTBEAT_SECONDS_MAX)
        while True:
            try:
                response = await send()
            except QuorumQError as error:
                if error.code != "insufficient_storage" or self._is_lost:
                    self._lacks_space = False
                    raise
                if not self._lacks_space:
                    logger.warning("%s waits: %s", self._name, error, extra=self._extra)
            else:
                self._lacks_space = False
                return response
            self._lacks_space = True
            if self._over.is_set() and time.monotonic() - self._renewed_at >= interval:
                await self._heartbeat({})
            await asyncio.sleep(min(interval, 1))

    async def _finish_output(self, settlement: Settlement) -> Settlement:
        """Returns the settlement, or the failure that replaces a result whose output is missing."""
        is_complete = settlement.fields.get("state") == "completed"
        try:
            await self._output.flush(self._exchange_output, lambda _: is_complete)
        except QuorumQError as error:
            if not is_complete:
                return settlement
            is_content = error.code in ("payload_too_large", "invalid_argument")
            return failure(FailTask(str(error)) if is_content else error)
        return settlement

    async def read(self, name: str) -> Json:
        request = Request("GET", step_path(self.task.id, name))
        return await self._on_loop(lambda: self._transport.request(request, self._seconds_left()))

    def read_results(self, after: Mapping[str, TaskDefinition[Any, Any]]) -> Future[Json]:
        reading = read_results(self._transport, self.task, after)
        return asyncio.run_coroutine_threadsafe(reading, self.loop)

    def restart_time_limit(self, seconds: float | None = None) -> None:
        if self.time_limit is not None:
            self._post(self._limit_time, seconds or self.time_limit)

    def leave(self, settlement: Settlement) -> None:
        """The lease lasts until the handler has ended, so that its `finally` blocks run alone."""
        self._departure = settlement
        self._post(self.loop.call_later, ABORT_SECONDS, self._over.set)

    def park(self, settlement: Settlement) -> None:
        def park() -> None:
            self._parked[self.task.id] = self
            if len(self._parked) > _PARKED_MAX:
                oldest = next(iter(self._parked.values()))
                warn_of_parked(oldest.task.queue)
                oldest.drop()
            self._over.set()

        self._departure, self.parked_at = settlement, time.monotonic()
        self._post(park)

    def unpark(self) -> None:
        self._post(self.drop)

    def resume(self, grace_seconds: float) -> None:
        self._resumption = {**self._holder, "op": "resume", "leadMs": round(grace_seconds * 1000)}
        self._post(self._send_resumption)

    def _send_resumption(self) -> None:
        if self._is_suspended and self._resumption is not None:
            self._batcher.send_aside(self._resumption)

    def _post(self, function: Callable[..., object], *arguments: object) -> None:
        if asyncio.get_running_loop() is self.loop:
            function(*arguments)
            return
        with suppress(RuntimeError):  # The worker has stopped.
            self.loop.call_soon_threadsafe(function, *arguments)

    async def _on_loop(self, request: Callable[[], Coroutine[Any, Any, Json]]) -> Json:
        if self.loop.is_closed():
            raise QuorumQError("closed", "the worker has stopped")
        untimed = self._untimed(request)
        if asyncio.get_running_loop() is self.loop:
            return await untimed
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(untimed, self.loop))

    async def _untimed(self, request: Callable[[], Coroutine[Any, Any, Json]]) -> Json:
        """An outage of the server is no fault of the handler."""
        self._requests += 1
        if self._time_limit_timer is not None:
            self._limit_time(self._time_limit_timer.when() - self.loop.time())
        try:
            return await request()
        finally:
            self._requests -= 1
            self._limit_time(self._time_left)

    def _limit_time(self, seconds: float | None) -> None:
        if self._time_limit_timer is not None:
            self._time_limit_timer.cancel()
        self._time_limit_timer, self._time_left = None, seconds
        if seconds is not None and not self._requests and not self._over.is_set():
            self._time_limit_timer = self.loop.call_later(seconds, self._time_out)

    def _time_out(self) -> None:
        self._limit_time(None)
        self.abort("timeout")

    def _seconds_left(self) -> float:
        """The work is worth retrying for as long as the lease lasts."""
        return max(self._renewed_at + self._seconds - time.monotonic(), _REQUEST_SECONDS_MIN)

    async def _lost(self) -> None:
        self._lose(await self._reason_of_loss())

    def _end_handler(self) -> None:
        if not self._execution.done.done():
            self._execution.abort("lease_lost")

    async def run(self) -> None:
        """Returns when the lease is settled, even if the handler still runs."""
        self._execution.done.add_done_callback(self._on_done)
        self._limit_time(self.time_limit)
        renewal = asyncio.create_task(self._renew())
        try:
            await self._over.wait()
            self._over_at = time.monotonic()
            settlement = self._settlement()
            await renewal
        finally:
            renewal.cancel()
            self._limit_time(None)
        for job in self._output_jobs:
            job.cancel()
        if not self._is_lost:
            settlement = await self._finish_output(settlement)
        if not self._is_lost and (report := self._execution.state.take_report()):
            await self._heartbeat(report)
        if settlement.route in ("suspend", "finish"):
            await self._end_with_item(settlement)
        else:
            await self._settle(settlement)

    def _on_done(self, _: object) -> None:
        with suppress(RuntimeError):  # The worker has stopped.
            self.loop.call_soon_threadsafe(self._over.set)

    async def _renew(self) -> None:
        interval = min(self._seconds / 3, _HEARTBEAT_SECONDS_MAX)
        while not self._is_lost:
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._over.wait(), min(interval / 2, _REPORT_SECONDS))
            if self._over.is_set():
                return
            report = self._execution.state.take_report()
            if report or time.monotonic() - self._renewed_at >= interval:
                await self._heartbeat(report)

    async def _heartbeat(self, report: Json) -> None:
        sent_at = time.monotonic()
        try:
            seconds = self._renewed_at + self._seconds - sent_at
            response = await self._send("heartbeat", report, seconds)
        except QuorumQError as error:
            if error.code in ("lease_lost", "not_found"):
                await self._lost()
            elif time.monotonic() - self._renewed_at >= self._seconds:
                self._lose("lease_lost")
            else:
                logger.warning("could not renew %s: %s", self._name, error, extra=self._extra)
        else:
            self._renewed_at = sent_at
            if response.get("canceled") and not self._is_canceled:
                self._is_canceled = True
                self.loop.call_later(_CANCEL_GRACE_SECONDS, self._abort_child)

    def _abort_child(self) -> None:
        state = self._execution.state

        def give_up() -> None:
            if not (self._is_opened or self._over.is_set()):
                state.log("the canceled handler still runs, and may outlast its parent's cleanup")
                self._execution.abort("canceled")
                self._over.set()

        if not (self._is_opened or self._over.is_set()):
            state.log("the handler is aborted, because its task was canceled")
            state.signal.abort("canceled")
            self.loop.call_later(_CANCEL_SECONDS_MAX - _CANCEL_GRACE_SECONDS, give_up)

    async def _reason_of_loss(self) -> AbortReason:
        try:
            request = Request("GET", task_path(self.task.id))
            task = await self._transport.request(request, _REQUEST_SECONDS_MIN)
        except QuorumQError as error:
            return "canceled" if error.code == "not_found" else "lease_lost"
        return "canceled" if task["state"] == "canceled" else "lease_lost"

    def _lose(self, reason: AbortReason) -> None:
        """Unlike `abort`, waits for the handler: settling confirms that it has ended."""
        if self._is_lost:
            return
        self._is_lost = True
        level = logging.INFO if reason == "canceled" else logging.WARNING
        logger.log(level, "%s is aborted: %s", self._name, reason, extra=self._extra)
        if not self._execution.done.done():
            self._execution.abort(reason)

    def _settlement(self) -> Settlement:
        """An aborted handler may have returned early, and is ignored."""
        done, reason = self._execution.done, self._execution.state.abort_reason
        if self._departure is not None:
            # After a tentative suspension, a branch may still be on its way to a step.
            if not self._departure.fields.get("tentative"):
                self._end_handler()
            return self._departure
        if not done.done():
            text = "the handler of %s still runs after it was aborted: %s"
            logger.warning(text, self._name, reason, extra=self._extra)
        if reason == "timeout":
            error = TimeoutError(f"exceeded its time limit of {self.time_limit} s")
            # The cause shows where the handler was.
            error.__cause__ = done.result().error if done.done() else None
            return failure(error)
        is_cut_short = self._is_canceled and not self._is_opened
        if is_cut_short and self._execution.state.signal.was_noticed:
            return ABANDON
        if reason is not None or (self.is_stopping and is_shutdown(done.result().error)):
            return ABANDON
        return done.result()

    async def _end_with_item(self, settlement: Settlement) -> None:
        try:
            await self._send_item(settlement.route, settlement.fields)
        except QuorumQError as error:
            # A repeated request finds that the first has ended the lease.
            if error.code not in ("lease_lost", "not_found"):
                is_changed = error.code == "precondition_failed"
                return await self._settle(ABANDON if is_changed else failure(error))
        self.is_settled = True
        if settlement.fields.get("tentative"):
            self._is_suspended = True
            self._send_resumption()
            stay = {**self._holder, "op": "stay"}
            if _kit.current is None:
                self.loop.call_later(_STAY_SECONDS, self._batcher.send_aside, stay)
            else:
                # The clock of a test server would outrun the timer.
                self._batcher.send_aside(stay)

    async def _send_item(self, operation: str, fields: Json) -> Json:
        item = {"op": operation, **self._holder, **fields}
        item = self.pipeline.with_encoded(item, "result", "step", self.task.queue)
        item = self.pipeline.with_encoded(item, "errorData", "step", self.task.queue)
        return await self._batcher.send(item, self._seconds_left)

    async def _settle(self, settlement: Settlement) -> None:
        if (error := settlement.error) is not None:
            task = self.task
            is_last = settlement.is_last or task.attempts >= task.max_attempts
            is_final = settlement.route == "result" or is_last
            attempt = f"in attempt {task.attempts} of {task.max_attempts}"
            logger.log(
                logging.ERROR if is_final else logging.WARNING,
                "%s failed %s",
                *(self._name, "permanently" if is_final else attempt),
                exc_info=error,
                extra=self._extra,
            )
        fields = dict(settlement.fields)
        if settlement.route == "result" and self._execution.state.cost is not None:
            fields["cost"] = self._execution.state.cost

        def send() -> Coroutine[Any, Any, Any]:
            return self._send(settlement.route, fields, self._seconds_left())

        try:
            await (self._with_space(send) if fields.get("state") == "completed" else send())
            self.is_settled = True
        except QuorumQError as rejection:
            is_content = rejection.code in ("payload_too_large", "invalid_argument")
            is_confirmation = self._is_lost and settlement is ABANDON
            if is_content and "result" in fields:
                await self._settle(failure(FailTask(f"the result cannot be stored: {rejection}")))
            elif is_content and "exception" in fields:
                await self._settle(plain_failure(settlement))
            elif rejection.code == "permission_denied" or not is_confirmation:
                logger.warning("could not settle %s: %s", self._name, rejection, extra=self._extra)

    async def _send(self, route: str, fields: Json, seconds: float) -> Any:
        fields = self.pipeline.with_encoded(fields, "result", "result", self.task.queue)
        request = _request_of(self.task.raw, route, fields)
        return await self._transport.request(request, max(seconds, 1))
