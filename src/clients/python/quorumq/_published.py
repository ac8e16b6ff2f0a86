"""`client.definitions`: the definitions that the server applies."""

from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from ._definition import TaskDefinition
from ._namespace import Namespace, blocking, blocking_list, items_of, parse, path_of
from ._publisher import publication
from ._settings import DeclaredLimit, QueueSettings


@dataclass(frozen=True)
class PublishedDefinition:
    """The response to `publish`."""

    queue: str
    in_force: bool
    overrides: tuple[str, ...]


@dataclass(frozen=True)
class Definition:
    """The definition that is in force for a queue."""

    queue: str
    version: str
    """A hash of what it declares; empty if it declares nothing."""
    settings: QueueSettings
    limits: tuple[DeclaredLimit, ...]
    schedules: tuple[str, ...]
    overrides: tuple[str, ...]
    """What operators have changed, as the HTTP API spells it."""
    state: Literal["applying", "applied", "unserved"]
    worker_seen_at: datetime | None


class AsyncDefinitions(Namespace):
    """`AsyncClient.definitions`. Its calls require the role `admin`."""

    async def publish(
        self, definitions: Iterable[TaskDefinition[Any, Any]]
    ) -> Sequence[PublishedDefinition]:
        """Puts definitions in force now, whatever workers run. The role `publisher` suffices."""
        response = await self._transport.request(
            publication(self._transport, "deploy", definitions)
        )
        return [parse(PublishedDefinition, one) for one in response["definitions"]]

    async def get(self, queue: str) -> Definition:
        """Reads a queue's definition, and what operators have overridden."""
        return parse(Definition, await self._call("GET", path_of("/definitions/{}", queue)))

    def list(self) -> AsyncIterator[Definition]:
        """Reads all definitions, by queue."""
        items = items_of(self._transport, "/definitions", "definitions")
        return (parse(Definition, one) async for one in items)

    async def reset(self, queue: str) -> Definition:
        """Discards the overrides."""
        return parse(Definition, await self._call("POST", path_of("/definitions/{}/reset", queue)))

    async def delete(self, queue: str) -> None:
        """Deletes a definition with its settings, its own limit and its schedules."""
        await self._call("DELETE", path_of("/definitions/{}", queue))


class Definitions(Namespace):
    """`Client.definitions`. Its calls require the role `admin`."""

    publish = blocking(AsyncDefinitions.publish)
    get = blocking(AsyncDefinitions.get)
    list = blocking_list(AsyncDefinitions.list)
    reset = blocking(AsyncDefinitions.reset)
    delete = blocking(AsyncDefinitions.delete)
