"""The Python client of QuorumQ. It is documented in src/docs/reference/python.md."""

from ._batches import AsyncBatches, AsyncBatchHandle, Batches, BatchHandle
from ._client import AsyncClient, AsyncTasks, Client, Tasks
from ._context import AsyncContext, Context
from ._definition import NewTask, TaskDefinition, define_task, task
from ._errors import (
    BulkError,
    FailTask,
    PostponeTask,
    QuorumQError,
    RemoteError,
    RetryTask,
    TaskAborted,
    TaskFailedError,
    TaskSuspended,
)
from ._handles import AsyncTaskHandle, TaskHandle
from ._io import Tls
from ._options import Duration, EnqueueOptions, RunOptions, StepDuration, WorkerOptions
from ._records import (
    Attempt,
    Batch,
    BatchResult,
    BatchState,
    ExceptionInfo,
    FailureReason,
    Outcome,
    SentSignal,
    Step,
    StoredSignal,
    Task,
    TaskState,
    TaskSteps,
)
from ._step_calls import LoopResult, Signal, StepContext
from ._steps import AsyncChildTask, AsyncRound, AsyncSteps, ChildTask, Round, Steps
from ._worker import AsyncWorker, Worker

__all__ = [
    "AsyncBatchHandle",
    "AsyncBatches",
    "AsyncChildTask",
    "AsyncClient",
    "AsyncContext",
    "AsyncRound",
    "AsyncSteps",
    "AsyncTaskHandle",
    "AsyncTasks",
    "AsyncWorker",
    "Attempt",
    "Batch",
    "BatchHandle",
    "BatchResult",
    "BatchState",
    "Batches",
    "BulkError",
    "ChildTask",
    "Client",
    "Context",
    "Duration",
    "EnqueueOptions",
    "ExceptionInfo",
    "FailTask",
    "FailureReason",
    "LoopResult",
    "NewTask",
    "Outcome",
    "PostponeTask",
    "QuorumQError",
    "RemoteError",
    "RetryTask",
    "Round",
    "RunOptions",
    "SentSignal",
    "Signal",
    "Step",
    "StepContext",
    "StepDuration",
    "Steps",
    "StoredSignal",
    "Task",
    "TaskAborted",
    "TaskDefinition",
    "TaskFailedError",
    "TaskHandle",
    "TaskState",
    "TaskSteps",
    "TaskSuspended",
    "Tasks",
    "Tls",
    "Worker",
    "WorkerOptions",
    "define_task",
    "task",
]
