"""`client.limits`."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Unpack

from ._namespace import Namespace, blocking, blocking_list, items_of, parse, path_of
from ._records import Json
from ._settings import KeyOverride, LimitSettings, encode_settings


@dataclass(frozen=True)
class _Usage:
    concurrency: int | None
    rate: int | None
    period_seconds: float | None
    burst: int | None
    running: int
    used: float
    """The cost that counts against the rate."""
    full: bool
    raw: Json = field(repr=False)
    """All fields, as the HTTP API returned them."""


@dataclass(frozen=True)
class LimitKey(_Usage):
    """The override and the usage of one fairness key."""

    fairness_key: str
    expires_at: datetime | None


@dataclass(frozen=True)
class Limit(_Usage):
    """The settings and the usage of a limit."""

    name: str
    key_concurrency: int | None
    key_rate: int | None
    key_period_seconds: float | None
    key_burst: int | None
    waiting: int
    queues: tuple[str, ...]
    keys: tuple[LimitKey, ...]


_KEY = "/limits/{}/keys/{}"


class AsyncLimits(Namespace):
    """`AsyncClient.limits`. Its calls require the role `admin`."""

    async def set(self, name: str, **settings: Unpack[LimitSettings]) -> Limit:
        """Creates or replaces a limit. It applies to the queues whose settings name it."""
        fields = encode_settings(LimitSettings, settings)
        return parse(Limit, await self._call("PUT", path_of("/limits/{}", name), fields))

    async def update(
        self, name: str, change: Callable[[LimitSettings | None], LimitSettings]
    ) -> Limit:
        """Like `queues.update`. `change` gets None if the limit does not exist."""
        return parse(Limit, await self._update(path_of("/limits/{}", name), LimitSettings, change))

    async def get(self, name: str) -> Limit:
        """Reads one limit."""
        return parse(Limit, await self._call("GET", path_of("/limits/{}", name)))

    def list(self) -> AsyncIterator[Limit]:
        """Reads all limits, by name."""
        return (parse(Limit, one) async for one in items_of(self._transport, "/limits", "limits"))

    async def delete(self, name: str) -> None:
        """Deletes a limit. Its queues continue without it."""
        await self._call("DELETE", path_of("/limits/{}", name))

    async def set_key(
        self, name: str, fairness_key: str, **override: Unpack[KeyOverride]
    ) -> LimitKey:
        """Overrides the rule for one key. Omitted fields keep their values."""
        fields = encode_settings(KeyOverride, override)
        return parse(LimitKey, await self._call("PUT", path_of(_KEY, name, fairness_key), fields))

    async def get_key(self, name: str, fairness_key: str) -> LimitKey:
        """Reads one key's override and usage."""
        return parse(LimitKey, await self._call("GET", path_of(_KEY, name, fairness_key)))

    async def reset_key(self, name: str, fairness_key: str) -> LimitKey:
        """Removes all of a key's overrides."""
        return parse(LimitKey, await self._call("DELETE", path_of(_KEY, name, fairness_key)))


class Limits(Namespace):
    """`Client.limits`. Its calls require the role `admin`."""

    set = blocking(AsyncLimits.set)
    update = blocking(AsyncLimits.update)
    get = blocking(AsyncLimits.get)
    list = blocking_list(AsyncLimits.list)
    delete = blocking(AsyncLimits.delete)
    set_key = blocking(AsyncLimits.set_key)
    get_key = blocking(AsyncLimits.get_key)
    reset_key = blocking(AsyncLimits.reset_key)
