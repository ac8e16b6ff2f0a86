"""Blocking and asyncio input and output behind one interface.

The client's logic is written once, as coroutines over `IO`. With `BlockingIO` they never suspend,
so `run_blocking` runs them on the calling thread, without an event loop.
"""

import asyncio
import logging
import math
import os
import ssl
import time
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from typing import Any, Protocol

import httpx

logger = logging.getLogger("quorumq")

# The time that httpx needs to pick a connection grows with the square of their number.
_CONCURRENT_REQUESTS = 16
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=64, keepalive_expiry=4)
_TLS_RELOAD_SECONDS = 1


@dataclass(frozen=True, kw_only=True)
class Tls:
    """Paths of PEM files. They are read again when they change."""

    ca: str | os.PathLike[str] | None = None
    """The certificates to trust. Defaults to those of the system."""
    cert: str | os.PathLike[str] | None = None
    """The client certificate."""
    key: str | os.PathLike[str] | None = None
    """The private key, unless the file `cert` contains it."""


class TlsLoader:
    """Keeps the SSL context of a client current."""

    def __init__(self, tls: Tls | ssl.SSLContext) -> None:
        self._files = tls if isinstance(tls, Tls) else Tls()
        self._version = self._read_version()
        self._context = tls if isinstance(tls, ssl.SSLContext) else self._load()
        self._checked_at = -math.inf

    def context(self) -> ssl.SSLContext:
        if time.monotonic() - self._checked_at >= _TLS_RELOAD_SECONDS:
            self._checked_at = time.monotonic()
            try:
                if (version := self._read_version()) != self._version:
                    self._context, self._version = self._load(), version
            except OSError as error:
                # The certificate and its key are not replaced at the same instant.
                logger.warning("could not reload the TLS files: %s", error)
        return self._context

    def _read_version(self) -> list[int]:
        paths = (self._files.ca, self._files.cert, self._files.key)
        return [os.stat(path).st_mtime_ns for path in paths if path is not None]

    def _load(self) -> ssl.SSLContext:
        files = self._files
        context = ssl.create_default_context(cafile=files.ca)
        if files.cert is not None:
            context.load_cert_chain(files.cert, files.key)
        elif files.key is not None:
            raise ValueError("tls: key requires cert")
        return context


class IO(Protocol):
    async def send(self, request: httpx.Request) -> httpx.Response:
        """Returns the response with its body. Raises httpx.TransportError."""

    def slot(self) -> AbstractAsyncContextManager[object]:
        """Bounds the number of concurrent requests, other than long polls."""

    async def sleep(self, seconds: float) -> None: ...

    async def call[T](self, function: Callable[[], T]) -> T:
        """Calls a function that may block."""

    async def close(self) -> None: ...


class BlockingIO:
    def __init__(self, tls: TlsLoader) -> None:
        self._tls = tls
        self._pool: tuple[object, httpx.HTTPTransport] | None = None

    async def send(self, request: httpx.Request) -> httpx.Response:
        # A forked child must not use the connections of its parent.
        context = self._tls.context()
        owner, pool = (os.getpid(), context), self._pool
        if pool is None or pool[0] != owner:
            pool = self._pool = (owner, httpx.HTTPTransport(verify=context, limits=_LIMITS))
        response = pool[1].handle_request(request)
        try:
            response.read()
        finally:
            response.close()
        return response

    def slot(self) -> AbstractAsyncContextManager[object]:
        return nullcontext()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    async def call[T](self, function: Callable[[], T]) -> T:
        return function()

    async def close(self) -> None:
        pool, self._pool = self._pool, None
        # In a forked child, another thread of the parent may have held the pool's lock.
        if pool is not None and pool[0] == (os.getpid(), self._tls.context()):
            pool[1].close()


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that awaits only BlockingIO."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking call was suspended")


class _AsyncPool:
    def __init__(self, context: ssl.SSLContext) -> None:
        self.context = context
        self.transport = httpx.AsyncHTTPTransport(verify=context, limits=_LIMITS)
        self.slots = asyncio.Semaphore(_CONCURRENT_REQUESTS)


class AsyncIO:
    """Has separate connections for each event loop, and therefore for each process."""

    def __init__(self, tls: TlsLoader) -> None:
        self._tls = tls
        self._pools: dict[asyncio.AbstractEventLoop, _AsyncPool] = {}

    def _pool(self) -> _AsyncPool:
        loop, context = asyncio.get_running_loop(), self._tls.context()
        pool = self._pools.get(loop)
        if pool is None or pool.context is not context:
            pool = _AsyncPool(context)
            others = {one: kept for one, kept in self._pools.items() if not one.is_closed()}
            self._pools = others | {loop: pool}
        return pool

    async def send(self, request: httpx.Request) -> httpx.Response:
        response = await self._pool().transport.handle_async_request(request)
        try:
            await response.aread()
        finally:
            await response.aclose()
        return response

    def slot(self) -> AbstractAsyncContextManager[object]:
        return self._pool().slots

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call[T](self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def close(self) -> None:
        pool = self._pools.get(asyncio.get_running_loop())
        self._pools = {}
        if pool is not None:
            await pool.transport.aclose()
