"""Turns the return value or the exception of a handler into the request that ends its lease."""

import traceback
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from ._context import printable
from ._errors import FailTask, PostponeTask, RetryTask
from ._options import encode_json
from ._records import Json

# Within what the server stores, in bytes of UTF-8.
_TEXT_BYTES = 1024
_STACK_BYTES = 8 * 1024
_CAUSE_STACK_BYTES = 3 * 1024
_CAUSES = 5
_PLAIN_CHARS = 200
_STORED = "_quorumq_is_stored"

_PACKAGE = Path(__file__).parent


@dataclass(frozen=True)
class Settlement:
    route: Literal["result", "nack", "abandon"]
    fields: Json
    error: BaseException | None = None
    """The failure to log."""


ABANDON = Settlement("abandon", {})


def completion(result: Any) -> Settlement:
    return Settlement("result", {"state": "completed", "result": result})


def failure(error: BaseException) -> Settlement:
    exception = _describe(error, _STACK_BYTES)
    exception["causes"] = [_describe(one, _CAUSE_STACK_BYTES) for one in _causes(error)]
    name, message = type(error).__name__, " ".join(exception["message"].split())
    is_deliberate = isinstance(error, FailTask | RetryTask | PostponeTask)
    text = (message if is_deliberate else f"{name}: {message}") if message else name
    if isinstance(error, PostponeTask):
        return Settlement(
            "nack", {"error": text, "postpone": True, "delaySeconds": error.delay_seconds}
        )
    fields: dict[str, Any] = {"error": text, "exception": exception}
    if isinstance(error, FailTask):
        # The failure matters more than a result that is not JSON.
        with suppress(TypeError, ValueError, RecursionError):
            if error.result is not None and encode_json(error.result):
                fields["result"] = error.result
        return Settlement("result", fields | {"state": "failed"}, error)
    if getattr(error, _STORED, False):
        return Settlement("result", fields | {"state": "failed"}, error)
    if isinstance(error, RetryTask):
        fields["delaySeconds"] = error.delay_seconds
    return Settlement("nack", fields, error)


def mark_stored(error: Exception) -> Exception:
    """Marks the error of a stored step. Every attempt would get it, so it rules out a retry."""
    setattr(error, _STORED, True)
    return error


def fields_of_caught(error: Exception) -> Json:
    """Returns the fields with which a step stores an exception."""
    name = _stored_name(type(error))
    return {"error": _describe(error, _TEXT_BYTES)["message"] or name, "errorName": name}


def restore_caught(name: str, message: str) -> Exception:
    """Returns an exception with this message, which the same `except` clauses catch.

    It has no other attributes. Its class is looked up among those that are already loaded.
    """
    kinds: list[type[Exception]] = [Exception]
    for kind in kinds:
        if _stored_name(kind) == name:
            members = {"__init__": lambda *_: None, "__str__": lambda _: message}
            with suppress(Exception):
                return mark_stored(type(kind.__name__, (kind,), members)(message))
        kinds.extend(kind.__subclasses__())
    return mark_stored(RuntimeError(message))


def _stored_name(kind: type) -> str:
    module = "" if kind.__module__ == "builtins" else f"{kind.__module__}."
    return (module + kind.__qualname__).encode()[-128:].decode(errors="ignore")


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
