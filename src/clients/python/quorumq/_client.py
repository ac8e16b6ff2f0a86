"""The blocking and the asyncio client. Both are thin layers over the same coroutines."""

import ssl
import weakref
from collections.abc import AsyncIterable, Callable, Iterable, Mapping, Sequence
from typing import Any, Self, Unpack, overload

from . import _calls
from ._batches import AsyncBatches, Batches
from ._calls import definition_of, known_task
from ._cluster import Cluster, OnMissingShards, Token
from ._codec import Codec
from ._definition import NewTask, TaskDefinition
from ._engine import Engine
from ._handles import AsyncTaskHandle, TaskHandle, handles_of
from ._io import AsyncIO, BlockingIO, Tls, run_blocking
from ._limits import AsyncLimits, Limits
from ._options import Duration, EnqueueOptions, WorkerOptions
from ._outbox import NO_TX, write
from ._outbox_handles import AsyncOutboxHandle, OutboxHandle
from ._pipeline import Middleware, Pipeline
from ._published import AsyncDefinitions, Definitions
from ._queues import AsyncQueues, Queues
from ._records import SentSignal, Step, Task, TaskSteps
from ._schedules import AsyncSchedules, Schedules
from ._transport import Transport
from ._worker import AsyncWorker, Worker, handlers_of
from ._workflows import AsyncWorkflows, Workflows

type _NewTasks[R] = Iterable[NewTask[R] | Mapping[str, Any]]


class Tasks:
    """`Client.tasks`. Its calls raise QuorumQError, and TypeError or ValueError for arguments."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    @overload
    def enqueue[P = Any, R = Any](
        self, task: TaskDefinition[P, R], payload: P, **options: Unpack[EnqueueOptions]
    ) -> TaskHandle[R]: ...
    @overload
    def enqueue(
        self, task: str, payload: object, **options: Unpack[EnqueueOptions]
    ) -> TaskHandle[Any]: ...
    @overload
    def enqueue[P = Any, R = Any](
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        tx: object,
        **options: Unpack[EnqueueOptions],
    ) -> OutboxHandle[R]: ...
    @overload
    def enqueue(
        self, task: str, payload: object, *, tx: object, **options: Unpack[EnqueueOptions]
    ) -> OutboxHandle[Any]: ...
    def enqueue(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        tx: object = NO_TX,
        **options: Unpack[EnqueueOptions],
    ) -> Any:
        """Creates a task of a definition or queue, at most once. It is durable on return.

        With `tx`, a connection or session of psycopg, SQLAlchemy or Django, it writes a row in that
        PostgreSQL transaction instead. A relay creates the task after the commit.
        """
        new = definition_of(task).with_(payload, **options)
        if tx is not NO_TX:
            return (self.enqueue_many([new], tx=tx))[0]
        return TaskHandle(self._transport, run_blocking(_calls.enqueue(self._transport, new)))

    @overload
    def enqueue_many[R = Any](self, tasks: _NewTasks[R]) -> list[TaskHandle[R]]: ...
    @overload
    def enqueue_many[R = Any](
        self, tasks: _NewTasks[R], *, tx: object
    ) -> list[OutboxHandle[R]]: ...
    def enqueue_many(self, tasks: Any, *, tx: object = NO_TX) -> Any:
        """Creates any number of tasks, each from `with_` or a dict with queue, payload and options.

        Returns their handles in order. Raises BulkError if some were not created. With `tx`, one
        statement writes all of them or none.
        """
        items = list(tasks)
        if tx is not NO_TX:
            written = run_blocking(write(self._transport, tx, items))
            return [OutboxHandle(self._transport, *one) for one in written]
        results = run_blocking(_calls.enqueue_many(self._transport, items))
        return handles_of(TaskHandle, self._transport, results)

    @overload
    def handle[R = Any](
        self, task: str | TaskDefinition[Any, R], task_id: str
    ) -> TaskHandle[R]: ...
    @overload
    def handle[R = Any](
        self, task: str | TaskDefinition[Any, R], *, idempotency_key: str
    ) -> OutboxHandle[R]: ...
    def handle(self, task: Any, task_id: Any = None, *, idempotency_key: Any = None) -> Any:
        """Returns the handle of a known task, without a request."""
        if (task_id is None) == (idempotency_key is None):
            raise TypeError("specify either a task id or idempotency_key")
        if task_id is None:
            return OutboxHandle(self._transport, definition_of(task), idempotency_key)
        return TaskHandle(self._transport, known_task(task, task_id))

    def get(self, task_id: str) -> Task:
        """Reads a task with its progress and attempt history."""
        return run_blocking(_calls.get(self._transport, task_id))

    def update(
        self, task_id: str, *, payload: object = None, attributes: Mapping[str, Any] | None = None
    ) -> Task:
        """Replaces a task's payload, or merges into its attributes, where None removes a member."""
        return run_blocking(_calls.update(self._transport, task_id, payload, attributes))

    def cancel(self, task_id: str, *, force: bool = False) -> Task:
        """Cancels a task; with `force`, without its cleanup.

        Returns the task as it is just afterwards. It can still complete if only its cleanup steps
        are left. Fails with `already_settled` if it had finished before.
        """
        return run_blocking(_calls.cancel(self._transport, task_id, force))

    def signal(
        self,
        task_id: str | None,
        name: str,
        payload: object = None,
        *,
        idempotency_key: str | None = None,
        queue: str | None = None,
        signal_id: str | None = None,
    ) -> SentSignal:
        """Sends a signal to a task, named by its id or, if that is None, by its idempotency key.

        A key in a queue with `keys_are_external_ids` also needs `queue`.

        It is kept until the task waits for it, and counts once per `signal_id`. Fails with
        `already_settled` if the task has completed, has expired or was canceled.
        """
        call = _calls.signal(
            self._transport, task_id, idempotency_key, name, payload, signal_id, queue=queue
        )
        return run_blocking(call)

    def steps(self, task_id: str) -> TaskSteps:
        """Reads the steps and signals of a task. Large values are `omitted`."""
        return run_blocking(_calls.steps(self._transport, task_id))

    def get_step(self, task_id: str, name: str) -> Step:
        """Reads one step with its whole value."""
        return run_blocking(_calls.step(self._transport, task_id, name))

    def retry(
        self,
        task_id: str,
        *,
        from_step: str | None = None,
        discard_signals: bool = False,
        force: bool = False,
        repeat: bool = False,
        compensated: bool = False,
    ) -> Task:
        """Runs a finished task again, with its attempts reset.

        `from_step` drops this step and all later ones; the task then only must not be running.
        `discard_signals` also deletes the signals that these steps have consumed. `force` retries a
        task although its handler has already acted on its failure, for example by a refund.
        `repeat` lets steps take effect a second time: those of a completed task, discarded ones
        that were not undone, or a failed cleanup step that may have had a fallback. `compensated`
        confirms that a failed or canceled task has undone the work that `from_step` drops.
        """
        return run_blocking(
            _calls.retry(
                self._transport, task_id, from_step, discard_signals, force, repeat, compensated
            )
        )


class AsyncTasks:
    """Like Tasks, for asyncio."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    @overload
    async def enqueue[P = Any, R = Any](
        self, task: TaskDefinition[P, R], payload: P, **options: Unpack[EnqueueOptions]
    ) -> AsyncTaskHandle[R]: ...
    @overload
    async def enqueue(
        self, task: str, payload: object, **options: Unpack[EnqueueOptions]
    ) -> AsyncTaskHandle[Any]: ...
    @overload
    async def enqueue[P = Any, R = Any](
        self,
        task: TaskDefinition[P, R],
        payload: P,
        *,
        tx: object,
        **options: Unpack[EnqueueOptions],
    ) -> AsyncOutboxHandle[R]: ...
    @overload
    async def enqueue(
        self, task: str, payload: object, *, tx: object, **options: Unpack[EnqueueOptions]
    ) -> AsyncOutboxHandle[Any]: ...
    async def enqueue(
        self,
        task: str | TaskDefinition[Any, Any],
        payload: Any,
        *,
        tx: object = NO_TX,
        **options: Unpack[EnqueueOptions],
    ) -> Any:
        new = definition_of(task).with_(payload, **options)
        if tx is not NO_TX:
            return (await self.enqueue_many([new], tx=tx))[0]
        return AsyncTaskHandle(self._transport, await _calls.enqueue(self._transport, new))

    @overload
    async def enqueue_many[R = Any](
        self, tasks: _NewTasks[R] | AsyncIterable[NewTask[R] | Mapping[str, Any]]
    ) -> list[AsyncTaskHandle[R]]: ...
    @overload
    async def enqueue_many[R = Any](
        self, tasks: _NewTasks[R] | AsyncIterable[NewTask[R] | Mapping[str, Any]], *, tx: object
    ) -> list[AsyncOutboxHandle[R]]: ...
    async def enqueue_many(self, tasks: Any, *, tx: object = NO_TX) -> Any:
        items = [one async for one in tasks] if isinstance(tasks, AsyncIterable) else list(tasks)
        if tx is not NO_TX:
            written = await write(self._transport, tx, items)
            return [AsyncOutboxHandle(self._transport, *one) for one in written]
        results = await _calls.enqueue_many(self._transport, items)
        return handles_of(AsyncTaskHandle, self._transport, results)

    @overload
    def handle[R = Any](
        self, task: str | TaskDefinition[Any, R], task_id: str
    ) -> AsyncTaskHandle[R]: ...
    @overload
    def handle[R = Any](
        self, task: str | TaskDefinition[Any, R], *, idempotency_key: str
    ) -> AsyncOutboxHandle[R]: ...
    def handle(self, task: Any, task_id: Any = None, *, idempotency_key: Any = None) -> Any:
        if (task_id is None) == (idempotency_key is None):
            raise TypeError("specify either a task id or idempotency_key")
        if task_id is None:
            return AsyncOutboxHandle(self._transport, definition_of(task), idempotency_key)
        return AsyncTaskHandle(self._transport, known_task(task, task_id))

    async def get(self, task_id: str) -> Task:
        return await _calls.get(self._transport, task_id)

    async def update(
        self, task_id: str, *, payload: object = None, attributes: Mapping[str, Any] | None = None
    ) -> Task:
        return await _calls.update(self._transport, task_id, payload, attributes)

    async def cancel(self, task_id: str, *, force: bool = False) -> Task:
        return await _calls.cancel(self._transport, task_id, force)

    async def signal(
        self,
        task_id: str | None,
        name: str,
        payload: object = None,
        *,
        idempotency_key: str | None = None,
        queue: str | None = None,
        signal_id: str | None = None,
    ) -> SentSignal:
        call = _calls.signal(
            self._transport, task_id, idempotency_key, name, payload, signal_id, queue=queue
        )
        return await call

    async def steps(self, task_id: str) -> TaskSteps:
        return await _calls.steps(self._transport, task_id)

    async def get_step(self, task_id: str, name: str) -> Step:
        return await _calls.step(self._transport, task_id, name)

    async def retry(
        self,
        task_id: str,
        *,
        from_step: str | None = None,
        discard_signals: bool = False,
        force: bool = False,
        repeat: bool = False,
        compensated: bool = False,
    ) -> Task:
        return await _calls.retry(
            self._transport, task_id, from_step, discard_signals, force, repeat, compensated
        )


class Client:
    """A blocking client. Threads can share it, and it remains usable after a fork.

    Args:
        url: One or more nodes of a cluster. Defaults to QUORUMQ_URL, then http://localhost:8080.
        token: A bearer token, or a function that returns one. Defaults to QUORUMQ_TOKEN.
        tls: The certificates for https URLs. By default, those of the system are trusted.
        timeout_seconds: The time limit of a call, including its retries.
        middleware: Surrounds the creation of tasks and their handlers. The first is outermost.
        codec: Transforms payloads, results, step results, signals and output. See `aes_gcm_codec`.
        on_missing_shards: Accepts lists and counts that lack unavailable shards, and receives their
            numbers. By default such a call waits for the shards, and fails with `no_leader`.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: Token | None = None,
        tls: Tls | ssl.SSLContext | None = None,
        timeout_seconds: Duration = 30,
        middleware: Iterable[Middleware] = (),
        codec: Codec | None = None,
        on_missing_shards: OnMissingShards | None = None,
    ) -> None:
        cluster = Cluster(url, token, tls, timeout_seconds)
        cluster.on_missing_shards = on_missing_shards
        self._transport = Transport(cluster, BlockingIO(cluster.tls), Pipeline(middleware, codec))
        # A running engine is kept alive by its thread.
        self._engines: weakref.WeakSet[Engine] = weakref.WeakSet()
        self.tasks = Tasks(self._transport)
        self.batches = Batches(self._transport)
        self.definitions = Definitions(self._transport)
        self.limits = Limits(self._transport)
        self.queues = Queues(self._transport)
        self.schedules = Schedules(self._transport)
        self.workflows = Workflows(self._transport)

    def create_worker(
        self,
        *,
        tasks: Iterable[TaskDefinition[Any, Any]] = (),
        queues: Iterable[str] = (),
        handler: Callable[..., Any] | None = None,
        **options: Unpack[WorkerOptions],
    ) -> Worker:
        """Creates a worker for definitions, or for `queues` with one untyped `handler`."""
        handlers = handlers_of(tasks, queues, handler, options)
        for name, one in handlers.items():
            if one.is_async:
                raise TypeError(f"the handler of {name} is async: use the worker of an AsyncClient")
        self._engines.add(engine := Engine(self._transport, handlers, options))
        return Worker(engine)

    def request(
        self, method: str, path: str, body: object = None, query: Mapping[str, object] | None = None
    ) -> Any:
        """Calls any route below /v1 with the JSON of the HTTP API, and returns its response."""
        return run_blocking(_calls.request(self._transport, method, path, body, query))

    def close(self) -> None:
        """Stops the client's workers, and closes its connections."""
        for engine in (engines := list(self._engines)):
            engine.stop()
        for engine in engines:
            Worker(engine).stop()
        run_blocking(self._transport.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient:
    """Like Client, for asyncio. It can be created outside an event loop, and used in several."""

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: Token | None = None,
        tls: Tls | ssl.SSLContext | None = None,
        timeout_seconds: Duration = 30,
        middleware: Iterable[Middleware] = (),
        codec: Codec | None = None,
        on_missing_shards: OnMissingShards | None = None,
    ) -> None:
        cluster = Cluster(url, token, tls, timeout_seconds)
        cluster.on_missing_shards = on_missing_shards
        self._transport = Transport(cluster, AsyncIO(cluster.tls), Pipeline(middleware, codec))
        self._engines: weakref.WeakSet[Engine] = weakref.WeakSet()
        self.tasks = AsyncTasks(self._transport)
        self.batches = AsyncBatches(self._transport)
        self.definitions = AsyncDefinitions(self._transport)
        self.limits = AsyncLimits(self._transport)
        self.queues = AsyncQueues(self._transport)
        self.schedules = AsyncSchedules(self._transport)
        self.workflows = AsyncWorkflows(self._transport)

    def create_worker(
        self,
        *,
        tasks: Iterable[TaskDefinition[Any, Any]] = (),
        queues: Iterable[str] = (),
        handler: Callable[..., Any] | None = None,
        **options: Unpack[WorkerOptions],
    ) -> AsyncWorker:
        handlers = handlers_of(tasks, queues, handler, options)
        self._engines.add(engine := Engine(self._transport, handlers, options))
        return AsyncWorker(engine)

    async def request(
        self, method: str, path: str, body: object = None, query: Mapping[str, object] | None = None
    ) -> Any:
        return await _calls.request(self._transport, method, path, body, query)

    async def close(self) -> None:
        for engine in (engines := list(self._engines)):
            engine.stop()
        for engine in engines:
            await AsyncWorker(engine).stop()
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
