"""Lets a worker end the leases of a predecessor on its machine whose process no longer exists.

It works like worker-record.ts of the TypeScript client. Whenever something is missing or uncertain,
the leases expire by themselves.
"""

import asyncio
import atexit
import hashlib
import json
import os
import secrets
import signal
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from ._errors import QuorumQError
from ._lease import logger
from ._options import encode_json
from ._records import Json
from ._transport import VERSION, Request, Transport

# A predecessor may still be exiting, so a new worker checks once a second for this long.
_CHECK_SECONDS = 30
# No lease lasts longer.
_KEEP_SECONDS = 86_400

_records: set[WorkerRecord] = set()


class WorkerRecord:
    def __init__(self, transport: Transport, queues: Iterable[str]) -> None:
        key = secrets.token_hex(16)
        name = f"{socket.gethostname()[:64]}:{os.getpid()} python/{VERSION}"
        self.worker_id = f"{name} #{_hash(key)[:16]}"
        self._transport = transport
        self._queues = list(queues)
        self._contents = {"workerId": self.worker_id, "key": key, "queues": self._queues}
        self._path: Path | None = None
        urls = [url for url, node in list(transport.cluster.nodes.items()) if node.is_configured]
        try:
            self._scope = _hash(json.dumps([_pid_scope(), urls]))[:32]
            self._path = _private_directory() / f"{self._scope}_{os.getpid()}_{secrets.token_hex()}"
        except OSError as error:
            logger.debug("the worker keeps no record: %s", error)
            return
        self.write(signaled=False)
        _records.add(self)
        if threading.current_thread() is threading.main_thread():
            _replace_handler(signal.SIG_DFL, _on_sigterm)

    def write(self, *, signaled: bool) -> None:
        if self._path is not None:
            with suppress(OSError):
                self._path.write_text(json.dumps({**self._contents, "signaled": signaled}))

    def remove(self) -> None:
        _records.discard(self)
        path, self._path = self._path, None
        if path is not None:
            with suppress(OSError):
                path.unlink()

    async def leases(self) -> list[Json]:
        """Returns the `id`, `leaseToken` and `workerId` of this worker's leases on the server."""
        fields = {"workerId": self.worker_id, "key": self._contents["key"], "dryRun": True}
        request = Request("POST", "/workers/recover", encode_json(fields), reports_doubt=False)
        response = await self._transport.request(request)
        return [{**one, "workerId": self.worker_id} for one in response["leases"]]

    async def recover_predecessors(self) -> None:
        for _ in range(_CHECK_SECONDS):
            if self._path is None or not await self._check(self._path.parent):
                return
            await asyncio.sleep(1)

    async def _check(self, directory: Path) -> bool:
        """Returns whether other processes have workers for the same servers."""
        has_others = False
        for path in await asyncio.to_thread(lambda: list(directory.glob("*_*_*"))):
            try:
                scope, pid, _ = path.name.split("_")
                if _is_running(int(pid)):
                    has_others |= scope == self._scope and int(pid) != os.getpid()
                    continue
                is_used = scope == self._scope and await self._recover(path)
                if is_used or time.time() - path.stat().st_mtime > _KEEP_SECONDS:
                    path.unlink()
            except (OSError, ValueError, QuorumQError) as error:
                logger.debug("could not end the leases of a worker that has died: %s", error)
        return has_others

    async def _recover(self, path: Path) -> bool:
        fields = json.loads(await asyncio.to_thread(path.read_text))
        # The worker of another application may lack the rights, and would waste the record.
        if set(fields.pop("queues")).isdisjoint(self._queues):
            return False
        request = Request("POST", "/workers/recover", encode_json(fields), reports_doubt=False)
        if count := (await self._transport.request(request))["tasks"]:
            logger.info("ended %d leases of worker %s, which has died", count, fields["workerId"])
        return True


def mark_signaled() -> None:
    """Records that no task is the cause if this process ends."""
    for record in list(_records):
        record.write(signaled=True)


def _on_sigterm(number: int, _: object) -> None:
    mark_signaled()
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)


def _replace_handler(old: object, new: signal._HANDLER) -> None:
    if signal.getsignal(signal.SIGTERM) == old:
        signal.signal(signal.SIGTERM, new)


@atexit.register
def _on_exit() -> None:
    """Covers Ctrl-C, and reloaders that call `sys.exit`. In a handler, that ends no process."""
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt | None):
        mark_signaled()


def _after_fork() -> None:
    _records.clear()
    _replace_handler(_on_sigterm, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _private_directory() -> Path:
    path = Path(tempfile.gettempdir(), f"quorumq-workers-{os.getuid()}")
    path.mkdir(0o700, exist_ok=True)
    found = path.lstat()
    if found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise PermissionError(f"{path} is not private")
    return path


def _pid_scope() -> list[str]:
    """Identifies the processes that see each other. Fails on Windows, where `os.kill` kills."""
    scope = [socket.gethostname()]
    if sys.platform != "darwin":
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        scope += [boot, os.readlink("/proc/self/ns/pid")]
    return scope


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True
