"""The worker's core. It has its own thread and event loop, so no handler can delay a heartbeat.

A stop with the default grace period ends within the 30 s that Kubernetes allows:

     0 s  claims stop, and the tasks of a claim in flight are returned when it ends
    20 s  running handlers are aborted, and each task is returned when its handler ends
    22 s  the remaining tasks are returned
    27 s  requests that are still in flight are dropped
"""

import asyncio
import contextvars
import math
import os
import threading
import time
from collections import deque
from collections.abc import Coroutine, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from . import _kit
from ._errors import QuorumQError
from ._io import AsyncIO
from ._lease import ABORT_SECONDS, Lease, logger, release
from ._options import Duration, WorkerOptions, encode_json, to_seconds
from ._publisher import Publisher
from ._records import Json, parse_task
from ._runner import Execution, Handler, ThreadPool
from ._step_batcher import StepBatcher
from ._transport import Request, Transport
from ._worker_record import WorkerRecord

# A claim is never dropped while its node responds, because its tasks could be on their way. Its
# wait is therefore short: it delays a stop.
_CLAIM_WAIT_SECONDS = 2
_CLAIM_PATIENCE_SECONDS = 4
_CLAIM_RETRY_SECONDS = 2
# The pauses before each search for the tasks of a lost claim, which may still be under way.
_SEARCH_SECONDS = (0.5, 10)
_UNSETTLED_MAX = 10_000
_STOP_SECONDS = 5
# How long a test server waits for a parked handler. Threads that only wait look like working ones.
_PARKED_BUSY_SECONDS = 3
_CONCURRENCY_MAX = 1000
_DAY_SECONDS = 86_400


class Engine:
    def __init__(
        self, client: Transport, handlers: Mapping[str, Handler], options: WorkerOptions
    ) -> None:
        given: dict[str, Any] = {name: one for name, one in options.items() if one is not None}
        self._concurrency: int = given.get("concurrency", 10)
        if type(self._concurrency) is not int or not 1 <= self._concurrency <= _CONCURRENCY_MAX:
            raise ValueError(f"concurrency: must be an integer from 1 to {_CONCURRENCY_MAX}")
        self._grace = to_seconds("grace_seconds", given.get("grace_seconds", 20))
        self._time_limit = _seconds_of(given, "time_limit_seconds", 0.001)
        lease = _seconds_of(given, "lease_seconds", 1)
        self._claim_fields = {"queues": list(handlers), "leaseSeconds": lease and math.ceil(lease)}
        self._worker_id: str | None = given.get("worker_id")
        self._handlers = handlers
        self._record: WorkerRecord | None = None
        self._transport = Transport(client.cluster, AsyncIO(client.cluster.tls), client.pipeline)
        self._batcher = StepBatcher(self._transport)
        self._publisher = Publisher(self._transport, (one.definition for one in handlers.values()))
        self._threads = ThreadPool()
        self._leases: set[Lease] = set()
        self._parked: dict[str, Lease] = {}
        self._jobs: set[asyncio.Task[None]] = set()
        # Handlers that still run although their tasks are settled. A thread cannot be killed.
        self._overrunning: list[Execution] = []
        # A lease that the server has is lost if no claim is in flight, and no handler has had it.
        self._claiming = asyncio.Lock()
        self._unsettled: deque[tuple[str, str]] = deque(maxlen=_UNSETTLED_MAX)
        self._has_lost_claim = asyncio.Event()
        self._changed = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._grace_ends_at = math.inf
        self._is_stopping = False
        self.pid: int | None = None
        """The process in which the worker was started."""
        self.started: Future[None] = Future()
        self.stopped: Future[None] = Future()
        for future in (self.started, self.stopped):
            future.set_running_or_notify_cancel()

    def start(self, application_loop: asyncio.AbstractEventLoop | None) -> None:
        if self.pid is not None or self._is_stopping:
            raise RuntimeError("a worker can be started only once")
        self.pid = os.getpid()
        if not self._worker_id and _kit.current is None:
            self._record = WorkerRecord(self._transport, self._handlers)
            self._worker_id = self._record.worker_id
        self._application_loop = application_loop
        self._variables = contextvars.copy_context()
        threading.Thread(target=self._run_thread, name="quorumq-worker", daemon=True).start()

    def stop(self, grace_seconds: Duration | None = None) -> None:
        """Begins the stop, or shortens it. Takes no lock, so that a signal handler can call it."""
        grace = self._grace if grace_seconds is None else to_seconds("grace_seconds", grace_seconds)
        self._is_stopping = True
        if self._loop is not None and self.pid == os.getpid():
            with suppress(RuntimeError):  # It has stopped already.
                self._loop.call_soon_threadsafe(self._begin_stop, grace)

    def _begin_stop(self, grace: float) -> None:
        self._is_stopping = True
        self._grace_ends_at = min(self._grace_ends_at, asyncio.get_running_loop().time() + grace)
        for lease in self._leases:
            lease.stop()
        self._changed.set()

    def _run_thread(self) -> None:
        try:
            asyncio.run(self._main())
        except BaseException as error:
            if self.started.done():
                logger.exception("the worker has failed")
            else:
                self.started.set_exception(error)
            self.stopped.set_exception(error)
        else:
            if not self.started.done():
                self.started.set_result(None)
            self.stopped.set_result(None)

    async def _main(self) -> None:
        self._loop = loop = asyncio.get_running_loop()
        if self._is_stopping:
            self._begin_stop(0)
        claims = self._spawn(self._claim_forever())
        recoveries = [
            *map(asyncio.create_task, (self._recover_predecessors(), self._recover_own()))
        ]
        try:
            while self._grace_ends_at == math.inf and not claims.done():
                await self._wait()
            if self._grace_ends_at == math.inf:
                self._begin_stop(self._grace)
            logger.info("worker %s is stopping, with %d tasks", self._worker_id, len(self._leases))
            while self._jobs and loop.time() < self._grace_ends_at:
                await self._wait(self._grace_ends_at - loop.time())
            for lease in self._leases:
                lease.abort("closed")
            deadline = loop.time() + ABORT_SECONDS + _STOP_SECONDS
            while self._jobs and loop.time() < deadline:
                await self._wait(deadline - loop.time())
            await self._resume_parked(deadline - loop.time())
            if self._leases:
                logger.warning("%d tasks stay leased until their leases expire", len(self._leases))
            if claims.done():
                claims.result()
        finally:
            self._threads.close()
            for job in (*recoveries, *self._jobs):
                job.cancel()
            await asyncio.gather(*recoveries, *self._jobs, return_exceptions=True)
            await self._publisher.stop()
            await self._transport.close()
            if self._record is not None:
                self._record.remove()

    async def _recover_predecessors(self) -> None:
        if self._record is not None:
            await asyncio.wrap_future(self.started)
            await self._record.recover_predecessors()

    async def _recover_own(self) -> None:
        """Returns the tasks of lost claims. A given worker_id could be another process's too."""
        while self._record is not None:
            await self._has_lost_claim.wait()
            self._has_lost_claim.clear()
            for seconds in _SEARCH_SECONDS:
                await asyncio.sleep(seconds)
                try:
                    leases = await self._record.leases()
                except QuorumQError as error:
                    logger.warning("could not look for the tasks of a lost claim: %s", error)
                    if error.code != "permission_denied":
                        self._has_lost_claim.set()
                    continue
                async with self._claiming:
                    known = {*self._unsettled, *(_key_of(one.task.raw) for one in self._leases)}
                    for record in leases:
                        if _key_of(record) not in known:
                            self._spawn(release(self._transport, record))

    async def _resume_parked(self, seconds: float) -> None:
        """Their branches end with this worker, so another must run them again."""
        for lease in list(self._parked.values()):
            lease.resume(0)
            lease.drop()
        if self._batcher.asides:
            await asyncio.wait(self._batcher.asides, timeout=max(seconds, 0))

    async def _wait(self, seconds: float | None = None) -> None:
        """Waits until a job ends or a stop is requested. Callers check their condition again."""
        self._changed.clear()
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._changed.wait(), seconds)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        def finish(job: asyncio.Task[None]) -> None:
            self._jobs.discard(job)
            self._changed.set()

        job = asyncio.create_task(coroutine)
        self._jobs.add(job)
        job.add_done_callback(finish)
        return job

    def _free_slots(self) -> int:
        """Up to `concurrency` overrunning handlers are tolerated. Further ones occupy slots."""
        self._overrunning = [one for one in self._overrunning if not one.done.done()]
        excess = max(len(self._overrunning) - self._concurrency, 0)
        # Results for a shard that is down must not keep the worker from the other shards.
        stalled = min(sum(one.is_stalled for one in self._leases), _CONCURRENCY_MAX)
        return self._concurrency - len(self._leases) + stalled - excess

    async def _claim_forever(self) -> None:
        await self._publisher.start(lambda: not self._is_stopping)
        if _kit.current is not None:
            _kit.current._adopt(self)
            self.started.set_result(None)
            while not self._is_stopping:
                await self._wait()
            return
        # The first claim does not wait, and its errors are those of `start`.
        await self._claim(self._concurrency, 0)
        logger.info("worker %s has started: %s", self._worker_id, ", ".join(self._handlers))
        self.started.set_result(None)
        while not self._is_stopping:
            if (count := self._free_slots()) <= 0:
                await self._wait(1)
                continue
            try:
                await self._claim(count, _CLAIM_WAIT_SECONDS)
            except QuorumQError as error:
                logger.warning("could not claim tasks: %s", error)
                if not self._is_stopping:
                    await self._wait(max(_CLAIM_RETRY_SECONDS, error.retry_after_seconds))

    # A test server claims in place of the worker, with these calls from its own thread.

    @property
    def is_busy(self) -> bool:
        if self._leases:
            return True
        since = time.monotonic() - _PARKED_BUSY_SECONDS
        may_resume = any(one.parked_at > since for one in list(self._parked.values()))
        return may_resume or bool(self._batcher.asides)

    def runs_on(self, loop: asyncio.AbstractEventLoop) -> bool:
        return self._application_loop is loop and not self.stopped.done()

    def claim_once(self) -> int:
        """Starts the handlers of the tasks that are ready, and returns their number."""

        async def claim() -> int:
            return await self._claim(count, 0) if (count := self._free_slots()) > 0 else 0

        if self._loop is None or self._is_stopping:
            return 0
        return asyncio.run_coroutine_threadsafe(claim(), self._loop).result()

    async def _claim(self, count: int, wait: int) -> int:
        """Starts the handlers of the tasks that it gets, and returns their number."""
        fields = {"workerId": self._worker_id, "count": count, "waitSeconds": wait}
        request = Request(
            "POST",
            "/tasks/claim/bulk",
            encode_json(self._claim_fields | fields),
            reports_doubt=False,
            wait_seconds=wait,
            patience_seconds=_CLAIM_PATIENCE_SECONDS,
            on_doubt=self._has_lost_claim.set,
        )
        async with self._claiming:
            response = await self._transport.request(request, None, lambda: not self._is_stopping)
            records = response["tasks"] if response else ()
            self._accept(records)
        return len(records)

    def _accept(self, records: Sequence[Json]) -> None:
        if self._application_loop is not None and self._application_loop.is_closed():
            self._begin_stop(0)
        for record in records:
            if self._is_stopping:
                self._spawn(release(self._transport, record))
                continue
            task = parse_task(record)
            execution = Execution(task, self._handlers[task.queue], self._application_loop)
            if task.id in self._parked:
                self._parked[task.id].drop()
            lease = Lease(self._batcher, self._parked, execution, self._time_limit)
            execution.start(lease, self._threads, self._variables.copy())
            self._leases.add(lease)
            self._spawn(self._supervise(lease, execution))

    async def _supervise(self, lease: Lease, execution: Execution) -> None:
        try:
            await lease.run()
        except Exception:
            logger.exception("could not settle task %s", execution.context.task.id)
        finally:
            self._leases.discard(lease)
            if not lease.is_settled:
                self._unsettled.append(_key_of(lease.task.raw))
            if not execution.done.done() and not lease.parked_at:
                self._overrunning.append(execution)


def _key_of(record: Mapping[str, Any]) -> tuple[str, str]:
    return record["id"], record["leaseToken"]


def _seconds_of(options: Mapping[str, object], name: str, low: float) -> float | None:
    return to_seconds(name, options[name], low, _DAY_SECONDS) if name in options else None
