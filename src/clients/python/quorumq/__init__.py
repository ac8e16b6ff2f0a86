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
from ._options import Duration, EnqueueOptions, WorkerOptions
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
from ._steps import AsyncSteps, AsyncStepVariable, Signal, StepContext, Steps, StepVariable
from ._worker import AsyncWorker, Worker

__all__ = [
    "AsyncBatchHandle",
    "AsyncBatches",
    "AsyncClient",
    "AsyncContext",
    "AsyncStepVariable",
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
    "Client",
    "Context",
    "Duration",
    "EnqueueOptions",
    "ExceptionInfo",
    "FailTask",
    "FailureReason",
    "NewTask",
    "Outcome",
    "PostponeTask",
    "QuorumQError",
    "RemoteError",
    "RetryTask",
    "SentSignal",
    "Signal",
    "Step",
    "StepContext",
    "StepVariable",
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
