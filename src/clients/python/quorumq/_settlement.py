"""Turns the return value or the exception of a handler into the request that ends its lease."""

import signal
import subprocess
import traceback
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from ._context import printable
from ._errors import FailTask, PostponeTask, RetryTask
from ._records import Json
from ._schema import schema_of_value
from ._step_errors import error_data_of, members_in, own_origin, unwrapped

# Within what the server stores, in bytes of UTF-8.
_TEXT_BYTES = 1024
_STACK_BYTES = 8 * 1024
_CAUSE_STACK_BYTES = 3 * 1024
_CAUSES = 5
_PLAIN_CHARS = 200
_SHUTDOWN_CODES = {code for one in (signal.SIGTERM, signal.SIGINT) for code in (-one, 128 + one)}

_PACKAGE = Path(__file__).parent


@dataclass(frozen=True)
class Settlement:
    route: Literal["result", "nack", "abandon", "suspend", "finish"]
    """A route of the task, or else an operation on its steps."""
    fields: Json
    error: BaseException | None = None
    """The failure to log."""
    is_last: bool = False
    """Whether no attempt follows although the task has some left, because a step has none."""


ABANDON = Settlement("abandon", {})


def completion(result: Any) -> Settlement:
    return Settlement("result", {"state": "completed", "result": result})


def failure(error: BaseException, *, is_final: bool = False) -> Settlement:
    exception = _describe(error, _STACK_BYTES)
    exception["causes"] = [_describe(one, _CAUSE_STACK_BYTES) for one in _causes(error)]
    # The message of a group does not say what has failed. Its stack shows all its members.
    if (first := members_in(error)[0]) is not error:
        exception |= _describe(first, _STACK_BYTES) | {"stack": exception["stack"]}
    name, message = type(first).__name__, " ".join(exception["message"].split())
    is_deliberate = isinstance(error, FailTask | RetryTask | PostponeTask)
    text = (message if is_deliberate else f"{name}: {message}") if message else name
    if isinstance(error, PostponeTask):
        return Settlement(
            "nack", {"error": text, "postpone": True, "delaySeconds": error.delay_seconds}
        )
    fields: dict[str, Any] = {"error": text, "exception": exception}
    if isinstance(error, FailTask):
        # The failure matters more than a result that cannot be stored.
        with suppress(Exception):
            if (result := getattr(error, "result", None)) is not None:
                fields["result"] = schema_of_value("result", result).encode(result)
        return Settlement("result", fields | {"state": "failed"}, error)
    if is_final:
        return Settlement("result", fields | {"state": "failed"}, error)
    if isinstance(error, RetryTask):
        fields["delaySeconds"] = getattr(error, "delay_seconds", None)
    return Settlement("nack", fields, error)


def fields_of_failed_step(raised: BaseException) -> Json:
    """Returns the fields of the operation `fail`. An exception means for a step what it does for
    a task."""
    error = unwrapped(raised)
    given = failure(error).fields
    names = ("error", "exception", "delaySeconds", "postpone")
    fields = {name: given[name] for name in names if given.get(name) is not None}
    with suppress(Exception):  # The message then stands for the exception.
        fields["errorData"] = error_data_of(raised)
    if isinstance(error, FailTask):
        fields["maxAttempts"] = 1
    if isinstance(error, PostponeTask):
        fields["delaySeconds"] = error.delay_seconds or 1
    return fields


def is_shutdown(error: BaseException | None) -> bool:
    """systemd and a terminal send their signal to the children of a handler too."""
    is_exit = isinstance(error, subprocess.CalledProcessError) and own_origin(error) is None
    return is_exit and getattr(error, "returncode", 0) in _SHUTDOWN_CODES


def plain_failure(rejected: Settlement) -> Settlement:
    """Returns a rejected failure without its exception, and with a short ASCII text."""
    fields = {name: value for name, value in rejected.fields.items() if name != "exception"}
    fields["error"] = fields["error"].encode("ascii", "replace").decode()[:_PLAIN_CHARS]
    return Settlement(rejected.route, fields)


def _causes(error: BaseException) -> list[BaseException]:
    """Returns the chain that a traceback shows, outermost first. The root cause is always kept."""
    chain = [error]
    while True:
        last = chain[-1]
        cause = last.__cause__ if last.__suppress_context__ else last.__context__
        if cause is None or any(cause is one for one in chain):
            return chain[1:-1][: _CAUSES - 1] + chain[1:][-1:]
        chain.append(cause)


def _describe(error: BaseException, stack_bytes: int) -> dict[str, Any]:
    kind, frames = type(error), error.__traceback__
    # The outermost frames are the worker's own.
    while frames and Path(frames.tb_frame.f_code.co_filename).is_relative_to(_PACKAGE):
        frames = frames.tb_next
    try:
        message = str(error)
    except Exception:
        message = "<str() failed>"
    # Each part is cut first, so that a long message cannot displace the frames.
    parts = traceback.format_exception(kind, error, frames, chain=False)
    stack = "".join(_shorten(part, 2 * _TEXT_BYTES) for part in parts).rstrip()
    if (origin := own_origin(error)) is not None:
        stack = origin.stack or stack
    module = "" if kind.__module__ == "builtins" else f"{kind.__module__}."
    return {
        "type": _shorten(module + kind.__qualname__, _TEXT_BYTES),
        "message": _shorten(message, _TEXT_BYTES),
        "stack": _shorten(stack, stack_bytes),
    }


def _shorten(text: str, size: int) -> str:
    """Cuts from the middle, because a traceback ends with the line that raised."""
    data = printable(text).encode()
    if len(data) > size:
        head = size // 4
        data = data[:head] + b"\n...\n" + data[head + 5 - size :]
    return data.decode(errors="ignore")
