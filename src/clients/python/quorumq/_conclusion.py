"""What an execution does when its handler has ended: report that, and clean up."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, TypeAlias

from ._errors import FailTask, PostponeTask, TaskFailedError
from ._records import Json, parse_task
from ._settlement import Settlement, failure
from ._step_calls import StepCalls
from ._step_errors import Origin, origin_of, own_error_in, with_origin
from ._step_execution import YIELDED, StepExecution

HandlerOutcome: TypeAlias = Settlement | BaseException | None
"""The completion, or what the handler has raised. None if only its hook is left to run."""

_CLEANED_UP = Settlement("finish", {"outcome": "cleaned_up"})


async def needs_handler(calls: StepCalls) -> bool:
    """Arms the hooks. A cleanup runs the handler only to let it undo its steps."""
    await calls.on_loop(calls.execution.opened)
    log = calls.execution.log
    if log.ending is None:
        return True
    return not log.ending.get("unwound") and ("hasSteps" in log.ending or log.has_work)


async def conclude(
    calls: StepCalls,
    given: HandlerOutcome,
    hook_of: Callable[[TaskFailedError], Callable[[], Any] | None],
    middleware: Callable[[], AbstractContextManager[object]],
) -> Settlement:
    """Raises TaskSuspended or TaskAborted if the task is given up instead."""
    execution, log = calls.execution, calls.execution.log
    was_ending, had_seen_ending = log.ending is not None, execution.has_seen_ending
    was_refused = execution.was_refused
    # The next attempt would have continued the work, so this one may not have reached its cleanup.
    is_cut_short = not was_ending and _is_retried(execution, given)
    outcome = await _drain(calls, given)
    if log.ending is None and isinstance(outcome, BaseException):
        settlement = await _report(calls, outcome)
        # After a probe, only another execution can clean up.
        if log.ending is None or execution.is_probed:
            return settlement
    elif log.ending is None and log.steps:
        await calls.on_loop(execution.confirm_children)
    if isinstance(outcome, Settlement) and (log.ending is None or _is_undisturbed(execution)):
        return outcome
    if not was_ending:
        # The other branches have not learned of the ending yet.
        outcome = await _drain(calls, outcome)
    if isinstance(outcome, BaseException) and not _has_unwound(execution, outcome, had_seen_ending):
        return await _report(calls, outcome)
    if isinstance(outcome, BaseException) and is_cut_short:
        settlement = await _report(calls, outcome)
        if settlement.route != "nack" or isinstance(outcome, PostponeTask):
            return settlement
        return replace(settlement, fields={**settlement.fields, "delaySeconds": 0})
    failed = _failed_cleanup(execution, outcome)
    if failed is not None and execution.owes_cleanup:
        # The hook waits for the step's retry after a cancel, or if that could complete the task.
        origin = origin_of(outcome) if isinstance(outcome, BaseException) else None
        if is_over := execution.was_refused or (origin is not None and not origin.is_cleanup):
            await calls.on_loop(execution.confirm_ending)
        if not is_over or (log.ending or {})["state"] == "canceled":
            return await _report(calls, failed)
    broken = _broken_cleanup(execution, outcome) if was_refused else None
    failed = failed or await _check_unwinding(calls, broken)
    execution.is_cleanup_over = True
    hook = hook_of(_error_of_ending(execution, log.ending or {}))
    if hook is None:
        return _CLEANED_UP if failed is None else await _report(calls, failed)
    await calls.on_loop(execution.begin_hook)
    try:
        with middleware():
            await calls.awaited(hook(), "the hook")
        outcome = failed
    except BaseException as error:
        outcome = error
    outcome = await _drain(calls, outcome)
    return await _report(calls, outcome) if isinstance(outcome, BaseException) else _CLEANED_UP


def _broken_cleanup(execution: StepExecution, error: HandlerOutcome) -> str | None:
    """Describes a handler's own error after a cancel, which may have skipped a compensation."""
    if not isinstance(error, Exception) or (execution.log.ending or {})["state"] != "canceled":
        return None
    own = error if error is execution.violation else own_error_in(error)
    if own is None:
        return None
    text = failure(own).fields["error"]
    return (
        f"the cleanup may be incomplete, because the handler has raised: {text}. A retry continues "
        "it. To end as canceled, raise the step's error again, or another `from` it"
    )


def _unreached_cleanup(execution: StepExecution) -> str | None:
    """A new step that is refused can end the handler before the steps that it would undo."""
    name = execution.log.unreached_work() if execution.was_refused else None
    return name and (
        f"the cleanup has not reached the completed step {name!r}, which may not be undone. "
        "If the code has changed, retry the task with the earlier code to finish the cleanup"
    )


async def _check_unwinding(calls: StepCalls, broken: str | None) -> FailTask | None:
    """Returns the failure of a task whose cleanup may be incomplete."""
    reason = _unreached_cleanup(calls.execution) or broken
    if reason is None:
        return None
    # A retry then runs only the cleanup.
    await calls.on_loop(calls.execution.confirm_ending)
    return FailTask(reason)


async def _drain(calls: StepCalls, outcome: HandlerOutcome) -> HandlerOutcome:
    has_raised = isinstance(outcome, BaseException)
    origin = origin_of(outcome) if isinstance(outcome, BaseException) else None
    cause = None if origin is None else origin.name
    execution = calls.execution
    is_retried = _is_retried(execution, outcome)
    await calls.on_loop(
        lambda: execution.drain(has_raised=has_raised, cause=cause, is_retried=is_retried)
    )
    return execution.violation or outcome


async def _report(calls: StepCalls, error: BaseException) -> Settlement:
    """Tells the server how the handler has failed, and learns if the task was canceled."""
    execution, log = calls.execution, calls.execution.log
    if log.generation is None:
        return failure(error)
    if isinstance(error, PostponeTask):
        if execution.is_at_rest:
            await calls.on_loop(lambda: execution.request("finish", YIELDED))
        return failure(error)
    origin, is_final = origin_of(error), False
    fields: dict[str, Any] = {"outcome": "threw"}
    if origin is not None and origin.name in log.steps:
        fields, is_final = {"outcome": "failed", "name": origin.name}, not origin.is_out_of_attempts
    elif execution.last_delivered is not None and not log.is_pin_unreached:
        # An attempt that fails earlier than the last one must not hide how far that one got.
        fields["name"] = execution.last_delivered
    if log.ending is None and await calls.on_loop(execution.has_branches):
        is_last = fields["outcome"] == "failed" or _is_last_failure(execution, error)
        fields["hasBranches"] = not is_last or await calls.on_loop(execution.probe_branches)
    fields["hasRunningSteps"] = not execution.is_at_rest
    if (await calls.on_loop(lambda: execution.request("finish", fields))).get("isEnding"):
        await calls.on_loop(execution.opened)
    return replace(failure(error, is_final=is_final), is_last=fields["outcome"] == "failed")


def _is_retried(execution: StepExecution, error: HandlerOutcome) -> bool:
    """Whether the handler starts again after this error, unless its task is ending."""
    if not isinstance(error, Exception) or origin_of(error) or execution.violation:
        return False
    return isinstance(error, PostponeTask) or not _is_last_failure(execution, error)


def _is_last_failure(execution: StepExecution, error: BaseException) -> bool:
    """Whether no attempt follows. If one is expected in vain, the task gets a cleanup."""
    task = execution.link.task
    attempts = 1 if execution.log.has_progressed else task.attempts
    return isinstance(error, FailTask) or attempts >= task.max_attempts


def _is_undisturbed(execution: StepExecution) -> bool:
    """Whether a handler that has returned has done all its work, although its task was canceled."""
    # A handler without steps may have returned early, because it was aborted.
    may_have_stopped = not execution.log.used and execution.state.signal.was_noticed
    is_final = "final" in (execution.log.ending or {}) or execution.has_skipped_cleanup
    return not (execution.was_refused or may_have_stopped or is_final)


def _failed_cleanup(execution: StepExecution, outcome: HandlerOutcome) -> BaseException | None:
    """The error of a cleanup step that has ended the handler, or that `gather` may have lost."""
    if isinstance(outcome, BaseException) and (origin_of(outcome) or Origin()).is_cleanup:
        return outcome
    if (step := next(iter(execution.branch_failures.values()), None)) is None:
        return None
    error = FailTask(f'the cleanup step "{step["name"]}" has failed: {step.get("error", "")}')
    return with_origin(error, Origin(step["name"], is_cleanup=True))


def _has_unwound(execution: StepExecution, error: BaseException, had_seen_ending: bool) -> bool:
    """Whether the handler has reached its cleanup. Otherwise its replay has failed."""
    if origin_of(error) is not None:
        return True
    if had_seen_ending and isinstance(error, PostponeTask):
        return False
    return had_seen_ending or execution.log.is_replayed or isinstance(error, FailTask)


def _error_of_ending(execution: StepExecution, ending: Json) -> TaskFailedError:
    return TaskFailedError(parse_task({**execution.link.task.raw, **ending}))
