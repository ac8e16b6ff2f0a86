"""What the namespaces of a client share. A blocking one is derived from that for asyncio."""

import dataclasses
import functools
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from datetime import datetime
from typing import Any, Concatenate, get_args, get_origin
from urllib.parse import quote, urlencode

from ._errors import QuorumQError
from ._io import run_blocking
from ._options import camel_case, encode_json
from ._records import Json
from ._settings import decode_settings, encode_settings
from ._transport import Request, Transport, backoff_seconds

# A change may involve every shard.
_CHANGE_PATIENCE_SECONDS = 10


class Namespace:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def _call(
        self, method: str, path: str, fields: Json | None = None, *, is_repeatable: bool = True
    ) -> Any:
        body = None if fields is None else encode_json(fields)
        patience = None if method == "GET" else _CHANGE_PATIENCE_SECONDS
        request = Request(method, path, body, is_repeatable, patience_seconds=patience)
        return await self._transport.request(request)

    async def _update(self, path: str, kind: type, change: Callable[[Any], Any]) -> Any:
        """Replaces settings by `change(current)`, unless they have changed since they were read."""
        transport = self._transport
        deadline = time.monotonic() + transport.cluster.timeout_seconds
        conflicts = 0
        while True:
            current, condition = await self._read_for_update(path, kind)
            body = encode_json(encode_settings(kind, change(current)))
            try:
                return await transport.request(Request("PUT", path, body, headers=condition))
            except QuorumQError as error:
                # The conflict may be with this call's own first attempt.
                codes = (error.code, getattr(error.__cause__, "code", None))
                delay = backoff_seconds(conflicts)
                if "precondition_failed" not in codes or time.monotonic() + delay >= deadline:
                    raise
            conflicts += 1
            await transport.io.sleep(delay)

    async def _read_for_update(self, path: str, kind: type) -> tuple[Any, Mapping[str, str]]:
        try:
            record, etag = await self._transport.request(Request("GET", path, reads_etag=True))
        except QuorumQError as error:
            if error.code != "not_found":
                raise
            return None, {"if-none-match": "*"}
        if etag is None:
            raise QuorumQError("internal", f"{path}: no ETag; check that proxies pass this header")
        record.pop("warnings", None)
        record.pop("missingShards", None)
        return decode_settings(kind, record), {"if-match": etag}


def blocking[**A, T](
    method: Callable[Concatenate[Any, A], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, A], T]:
    """Derives a blocking method from one that calls no other public method."""

    def call(self: Any, /, *args: A.args, **kwargs: A.kwargs) -> T:
        return run_blocking(method(self, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


def blocking_list[**A, T](
    method: Callable[Concatenate[Any, A], AsyncIterator[T]],
) -> Callable[Concatenate[Any, A], Iterator[T]]:
    """Like `blocking`, for a method that returns an asynchronous iterator."""

    def call(self: Any, /, *args: A.args, **kwargs: A.kwargs) -> Iterator[T]:
        return blocking_items(method(self, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


def blocking_items[T](items: AsyncIterator[T]) -> Iterator[T]:
    async def take() -> T | None:
        return await anext(items, None)

    while (item := run_blocking(take())) is not None:
        yield item


def path_of(template: str, *names: str) -> str:
    for name in names:
        if not isinstance(name, str) or name in ("", ".", ".."):
            raise ValueError(f"expected a name or an id, not {name!r}")
    return template.format(*(quote(name, safe="") for name in names))


def given(**fields: object) -> dict[str, Any]:
    """Returns the fields that are set."""
    return {name: one for name, one in fields.items() if one is not None}


async def items_of(
    transport: Transport, path: str, name: str, **query: object
) -> AsyncIterator[Json]:
    """Reads the list `name` of all pages."""
    query = given(**query)
    while True:
        page = await transport.request(Request("GET", f"{path}?{urlencode(query)}"))
        for item in page[name]:
            yield item
        if "cursor" not in page:
            return
        query["cursor"] = page["cursor"]


def parse[T](kind: type[T], record: Json) -> T:
    """Converts a response to a dataclass with the same names in snake case, and perhaps `raw`."""
    fields = dataclasses.fields(kind)  # type: ignore[arg-type]
    record = {**record, "raw": record}
    return kind(
        **{one.name: _convert(one.type, record.get(camel_case(one.name))) for one in fields}
    )


def _convert(kind: Any, value: Any) -> Any:
    if get_origin(kind) is tuple:
        return tuple(_convert(get_args(kind)[0], one) for one in value or ())
    if value is None:
        return False if kind is bool else None
    if datetime in (kind, *get_args(kind)):
        return datetime.fromisoformat(value)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return parse(kind, value)
    return decode_settings(kind, value) if hasattr(kind, "__total__") else value
