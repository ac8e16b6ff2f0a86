"""Publishes definitions. The server hashes the request, so it equals that of the TypeScript SDK."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Any

from . import _kit
from ._declaration import NOTHING
from ._definition import NewTask, TaskDefinition
from ._errors import QuorumQError
from ._options import encode_json
from ._records import Json
from ._transport import Request, Transport

logger = logging.getLogger("quorumq.worker")

# The server applies settings, limits and schedules before it responds.
_PATIENCE_SECONDS = 10


def publication(
    transport: Transport, mode: str, definitions: Iterable[TaskDefinition[Any, Any]]
) -> Request:
    """Raises ValueError if the payload of a schedule is invalid."""
    bodies = [
        {
            "queue": one.name,
            "settings": one.declaration.settings,
            "limits": one.declaration.limits,
            "schedules": [_schedule_of(transport, one, name) for name in one.declaration.runs],
        }
        for one in definitions
    ]
    body = encode_json({"mode": mode, "definitions": bodies})
    return Request("POST", "/definitions", body, patience_seconds=_PATIENCE_SECONDS)


def _schedule_of(transport: Transport, definition: TaskDefinition[Any, Any], name: str) -> Json:
    run = definition.declaration.runs[name]
    try:
        fields, again = (definition.with_(run.payload, **run.options).member() for _ in range(2))
        if fields != again:
            # Each worker would publish another version, and the last one to start would win.
            rule = "its payload and options must not be computed anew each time"
            raise ValueError(f"{rule}; give all fields a value")
    except ValueError as error:
        hint = " (the default is {}, for a handler that takes a dict)" if run.payload == {} else ""
        raise ValueError(f"{definition.name}: schedules.{name}: {error}{hint}") from error
    for inherited in ("queue", "defaultMaxAttempts", *fields.pop("defaults", ())):
        fields.pop(inherited, None)
    fields = transport.pipeline.with_encoded(
        fields, "payload", "payload", definition.name, is_deterministic=True
    )
    return {"name": name, **fields, **run.timing}


async def ensure_order(transport: Transport, tasks: Iterable[NewTask[Any]]) -> None:
    """Only the tasks that are created after their queue has become ordered keep their order."""
    for task in tasks:
        if task.definition.declaration.settings.get("ordered"):
            key = (task.definition.name, _kit.current)
            if key not in transport.ordered_queues:
                await transport.request(publication(transport, "ensure", [task.definition]))
                transport.ordered_queues.add(key)


class Publisher:
    """Publishes a worker's definitions before it claims, and keeps their versions alive."""

    def __init__(self, transport: Transport, definitions: Iterable[TaskDefinition[Any, Any]]):
        self._transport = transport
        self._definitions = [one for one in definitions if one.declaration is not NOTHING]
        self._renewal: asyncio.Task[None] | None = None

    async def start(self, is_wanted: Callable[[], bool]) -> None:
        if not self._definitions:
            return
        start = publication(self._transport, "start", self._definitions)
        if (response := await self._transport.request(start, is_wanted=is_wanted)) is None:
            return
        for one in response["definitions"]:
            queue, overrides = one["queue"], ", ".join(one["overrides"])
            if not one["inForce"]:
                logger.info("%s: a newer definition is in force until its workers are gone", queue)
            if overrides:
                logger.warning(
                    "%s: an operator has overridden the definition: %s", queue, overrides
                )
        renew = publication(self._transport, "renew", self._definitions)
        self._renewal = asyncio.create_task(self._renew(renew, response["renewSeconds"]))

    async def _renew(self, request: Request, seconds: float) -> None:
        while True:
            await asyncio.sleep(seconds)
            try:
                await self._transport.request(request)
            except QuorumQError as error:
                logger.warning("could not publish the definitions: %s", error)

    async def stop(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
            await asyncio.wait([self._renewal])
