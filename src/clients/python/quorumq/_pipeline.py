"""Applies a client's middleware and codec."""

import copy
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, TypeAlias

from ._codec import Codec, CodecContext, ValueKind
from ._context import Context
from ._errors import QuorumQError
from ._options import encode_json
from ._records import Json

Source: TypeAlias = Literal["enqueue", "child", "workflow", "batch", "schedule"]
ErrorOf: TypeAlias = Callable[[BaseException], BaseException | None]
"""Returns what middleware sees of an exception: None if it is no error."""

# By the kind of a step. The others hold no value of the application.
_STEP_VALUES: dict[str, ValueKind] = {
    "run": "step",
    "loop": "step",
    "signal": "signal",
    "child": "result",
}


@dataclass(frozen=True)
class EnqueueCall:
    """A validated task that is about to be created."""

    queue: str
    source: Source
    payload: Any
    """A copy of the payload as it is stored, before the codec."""
    attributes: dict[str, Any]
    """What a hook adds before it yields travels with the task, unencrypted."""


class Middleware:
    """Override either method with a context manager, such as a `contextlib.contextmanager`.

    It can replace an error by raising another, but cannot suppress it.
    """

    def enqueue(self, call: EnqueueCall, /) -> AbstractContextManager[object]:
        """Surrounds the creation of each task."""
        return nullcontext()

    def execute(self, context: Context, /) -> AbstractContextManager[object]:
        """Surrounds each call of a handler or cleanup hook, on its thread or in its task."""
        return nullcontext()


class Pipeline:
    def __init__(self, middleware: Iterable[Middleware] = (), codec: Codec | None = None) -> None:
        self._middleware = tuple(middleware)
        self.codec = codec
        for one in self._middleware:
            if not isinstance(one, Middleware):
                raise TypeError(f"middleware: must be instances of Middleware, not {one!r}")
        if codec is not None and not (hasattr(codec, "encode") and hasattr(codec, "decode")):
            raise TypeError("codec: must have the methods encode and decode")

    def executing(self, context: Context, error_of: ErrorOf) -> AbstractContextManager[object]:
        return _around([partial(one.execute, context) for one in self._middleware], error_of)

    def creating(
        self, source: Source, tasks: Sequence[Json], results: Sequence[object] = ()
    ) -> AbstractContextManager[Sequence[Json]]:
        """Surrounds the creation of tasks. Takes their fields, and yields those to send.

        If they can fail individually, the block fills `results` with their errors and outcomes.
        """
        is_plain = not self._middleware and self.codec is None
        return nullcontext(tasks) if is_plain else self._creating(source, tasks, results)

    @contextmanager
    def _creating(
        self, source: Source, tasks: Sequence[Json], results: Sequence[object]
    ) -> Iterator[Sequence[Json]]:
        @contextmanager
        def creating_one(index: int, task: Json) -> Iterator[Json]:
            payload, attributes = copy.deepcopy((task["payload"], task.get("attributes", {})))
            call, own = EnqueueCall(task["queue"], source, payload, attributes), None
            try:
                with _around([partial(one.enqueue, call) for one in self._middleware], lambda e: e):
                    fields = self.with_encoded(task, "payload", "payload", call.queue)
                    fields.pop("attributes", None)
                    yield fields | ({"attributes": attributes} if attributes else {})
                    if results and isinstance(own := results[index], QuorumQError):
                        raise own
            except QuorumQError as error:
                if error is not own:
                    raise

        with ExitStack() as stack:
            yield [stack.enter_context(creating_one(i, one)) for i, one in enumerate(tasks)]

    def with_encoded(
        self,
        fields: Json,
        name: str,
        kind: ValueKind,
        queue: str | None,
        *,
        is_deterministic: bool = False,
    ) -> dict[str, Any]:
        """Returns a copy of a request in which the codec has encoded one member."""
        if self.codec is None or fields.get(name) is None:
            return dict(fields)
        text, context = encode_json(fields[name]), CodecContext(kind, queue, is_deterministic)
        try:
            return {**fields, name: json.loads(self.codec.encode(text.decode(), context))}
        except Exception as error:
            # Like a value that the server rejects, it must not make a worker repeat its work.
            raise QuorumQError("invalid_argument", f"{name}: the codec failed: {error}") from error

    def decode_response(self, body: Any, queue: str | None = None) -> None:
        """Decodes the values of all records in place.

        One that cannot be decoded stays, with the reason beside it for `data_of`, because a
        response can have the tasks of many handlers.
        """
        if isinstance(body, list):
            for item in body:
                self.decode_response(item, queue)
        if not isinstance(body, dict):
            return
        is_pair = isinstance(body.get("task"), dict)  # A task with its outcome.
        queue = (body["task"] if is_pair else body).get("queue", queue)
        for name, member in list(body.items()):
            if name == "results" and isinstance(member, dict):
                self.decode_response(list(member.values()))
            elif name == "payload":
                self._decode(body, name, "signal" if "receivedAt" in body else "payload", queue)
            elif name == "result" and not is_pair:
                if kind := _STEP_VALUES.get(body.get("kind", "child")):
                    self._decode(body, name, kind, queue)
            elif name == "text" and "replaces" in body:
                self._decode(body, name, "output", queue)
            elif name == "errorData":
                self._decode(body, name, "step", queue)
            elif name != "attributes":
                self.decode_response(member, queue)

    def _decode(
        self, record: dict[str, Any], name: str, kind: ValueKind, queue: str | None
    ) -> None:
        if self.codec is None or record[name] is None:
            return
        try:
            text = self.codec.decode(json.dumps(record[name]), CodecContext(kind, queue))
            record[name] = json.loads(text)
        except Exception as error:
            record[f"{name}Error"] = str(error)


def _around(
    hooks: Sequence[Callable[[], AbstractContextManager[object]]], error_of: ErrorOf
) -> AbstractContextManager[object]:
    """The first hook is the outermost."""
    return _nested(hooks, error_of) if hooks else nullcontext()


@contextmanager
def _nested(
    hooks: Sequence[Callable[[], AbstractContextManager[object]]], error_of: ErrorOf
) -> Iterator[None]:
    raised = None
    with hooks[0]():
        try:
            with _around(hooks[1:], error_of):
                yield
        except BaseException as error:
            raised, shown = error, error_of(error)
            if shown is error:
                raise
            if shown is not None:
                raise shown from error
    # It was hidden or suppressed. A task must not complete because its error has been reported.
    if raised is not None:
        raise raised
