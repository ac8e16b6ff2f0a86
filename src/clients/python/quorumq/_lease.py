"""Supervises one claimed task: its heartbeats, its time limit, its steps and its settlement."""

import asyncio
import logging
import signal
import subprocess
import time
from contextlib import suppress
from typing import Any

from ._calls import task_path
from ._errors import AbortReason, FailTask, QuorumQError, error_of_abort
from ._options import encode_json
from ._records import Json, parse_time
from ._runner import Execution
from ._settlement import ABANDON, Settlement, failure, plain_failure
from ._step_batcher import StepBatcher
from ._step_log import StepLog
from ._steps import AsyncSteps, StepCalls, Steps
from ._transport import Request, Transport

logger = logging.getLogger("quorumq.worker")

# How long a handler may take to end after its time limit, the grace period or its suspension.
ABORT_SECONDS = 2
# Only a heartbeat reveals a cancellation, after which the server keeps the permits for 10 s.
_HEARTBEAT_SECONDS_MAX = 5
_REPORT_SECONDS = 1
_REQUEST_SECONDS_MIN = 5

_SHUTDOWN_CODES = {code for one in (signal.SIGTERM, signal.SIGINT) for code in (-one, 128 + one)}


async def release(transport: Transport, record: Json) -> None:
    """Returns a claimed task whose handler has not started."""
    try:
        await transport.request(_request_of(record, "abandon", {}))
    except QuorumQError as error:
        logger.warning("could not return task %s: %s", record["id"], error)


def _request_of(record: Json, route: str, fields: Json) -> Request:
    holder = {"leaseToken": record["leaseToken"], "workerId": record["workerId"]}
    body = encode_json({**fields, **holder})
    return Request("POST", task_path(record["id"], f"/{route}"), body, reports_doubt=False)


class Lease:
    def __init__(
        self, batcher: StepBatcher, execution: Execution, time_limit: float | None
    ) -> None:
        self._transport = batcher.transport
        self._execution = execution
        self._task = task = execution.context.task
        self._extra = execution.context.logger.extra
        self._name = f"task {task.id} of the queue {task.queue}"
        self._time_limit = task.raw.get("timeLimitSeconds", time_limit)
        # Both times are from the server's clock.
        self._seconds = (parse_time(task.raw["leaseUntil"]) - task.updated_at).total_seconds()
        self._renewed_at = time.monotonic()
        self._is_lost = False
        self._loop = asyncio.get_running_loop()
        # Resolved when the handler has ended, or is no longer waited for.
        self._over = asyncio.Event()
        self._timers: list[asyncio.TimerHandle] = []
        self._log = StepLog(task, batcher, self)
        self._awaited: list[str] = []
        self.is_stopping = False
        execution.state.steps = self._steps

    def _steps(self) -> Steps | AsyncSteps:
        execution = self._execution
        calls = StepCalls(execution.context, self._log, is_async=execution.is_async)
        return AsyncSteps(calls) if execution.is_async else Steps(calls)

    def seconds_left(self) -> float:
        """The work is worth retrying for as long as the lease lasts."""
        return max(self._renewed_at + self._seconds - time.monotonic(), _REQUEST_SECONDS_MIN)

    async def lost(self) -> None:
        self._lose(await self._reason_of_loss())

    def suspend(self, names: list[str]) -> None:
        """The lease lasts until the handler has ended, so that its `finally` blocks run alone."""
        self._awaited = names
        self.abort("suspended")

    async def yield_to_handler(self) -> None:
        await self._execution.yield_to_handler()

    def abort(self, reason: AbortReason) -> None:
        """Signals the handler, and gives it ABORT_SECONDS to end."""
        if not self._execution.done.done():
            self._signal(reason)
            self.limit_handler()

    def limit_handler(self) -> None:
        self._timers.append(self._loop.call_later(ABORT_SECONDS, self._over.set))

    def _signal(self, reason: AbortReason) -> None:
        self._execution.abort(reason)
        self._log.close(lambda: error_of_abort(reason))

    async def run(self) -> None:
        """Returns when the lease is settled, even if the handler still runs."""
        self._execution.done.add_done_callback(self._on_done)
        if self._time_limit is not None:
            self._timers.append(self._loop.call_later(self._time_limit, self.abort, "timeout"))
        renewal = asyncio.create_task(self._renew())
        try:
            await self._over.wait()
            self._log.close(lambda: error_of_abort("closed"))
            settlement = self._settlement()
            await renewal
        finally:
            renewal.cancel()
            for timer in self._timers:
                timer.cancel()
        if not self._is_lost and (report := self._execution.state.take_report()):
            await self._heartbeat(report)
        if settlement is None:
            await self._suspend()
        else:
            await self._settle(settlement)

    def _on_done(self, _: object) -> None:
        with suppress(RuntimeError):  # The worker has stopped.
            self._loop.call_soon_threadsafe(self._over.set)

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
            await self._send("heartbeat", report, self._renewed_at + self._seconds - sent_at)
        except QuorumQError as error:
            if error.code in ("lease_lost", "not_found"):
                await self.lost()
            elif time.monotonic() - self._renewed_at >= self._seconds:
                self._lose("lease_lost")
            else:
                logger.warning("could not renew %s: %s", self._name, error, extra=self._extra)
        else:
            self._renewed_at = sent_at

    async def _reason_of_loss(self) -> AbortReason:
        try:
            request = Request("GET", task_path(self._task.id))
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
            self._signal(reason)

    def _settlement(self) -> Settlement | None:
        """Returns None to suspend. An aborted handler may have returned early, and is ignored."""
        done, reason = self._execution.done, self._execution.state.abort_reason
        if self._log.violation is not None and not self._is_lost:
            if not done.done():
                self._execution.abort("lease_lost")
            return failure(self._log.violation)
        if not done.done():
            text = "the handler of %s still runs after it was aborted: %s"
            logger.warning(text, self._name, reason, extra=self._extra)
        if reason == "suspended":
            if not done.done():
                self._execution.cancel()
            return None if self._log.postponement is None else failure(self._log.postponement)
        if reason == "timeout":
            error = TimeoutError(f"exceeded its time limit of {self._time_limit} s")
            # The cause shows where the handler was.
            error.__cause__ = done.result().error if done.done() else None
            return failure(error)
        if reason is not None or (self.is_stopping and _is_shutdown(done.result().error)):
            return ABANDON
        return done.result()

    async def _suspend(self) -> None:
        try:
            await self._log.send("suspend", {"names": self._awaited})
        except QuorumQError as error:
            # A repeated request finds that the first has ended the lease.
            if error.code not in ("lease_lost", "not_found"):
                logger.warning("could not suspend %s: %s", self._name, error, extra=self._extra)

    async def _settle(self, settlement: Settlement) -> None:
        if (error := settlement.error) is not None:
            task = self._task
            is_final = settlement.route == "result" or task.attempts >= task.max_attempts
            logger.log(
                logging.ERROR if is_final else logging.WARNING,
                "%s failed in attempt %d of %d",
                *(self._name, task.attempts, task.max_attempts),
                exc_info=error,
                extra=self._extra,
            )
        fields = dict(settlement.fields)
        if settlement.route == "result" and self._execution.state.cost is not None:
            fields["cost"] = self._execution.state.cost
        try:
            await self._send(settlement.route, fields, self.seconds_left())
        except QuorumQError as rejection:
            is_content = rejection.code in ("payload_too_large", "invalid_argument")
            if is_content and "result" in fields:
                await self._settle(failure(FailTask(f"the result cannot be stored: {rejection}")))
            elif is_content and "exception" in fields:
                await self._settle(plain_failure(settlement))
            elif not (self._is_lost and settlement is ABANDON):
                logger.warning("could not settle %s: %s", self._name, rejection, extra=self._extra)

    async def _send(self, route: str, fields: Json, seconds: float) -> Any:
        request = _request_of(self._task.raw, route, fields)
        return await self._transport.request(request, max(seconds, 1))


def _is_shutdown(error: BaseException | None) -> bool:
    """systemd and a terminal send their signal to the children of a handler too."""
    return isinstance(error, subprocess.CalledProcessError) and error.returncode in _SHUTDOWN_CODES
