"""Restarts the worker when its code changes.

Django's own reloader kills its child on SIGTERM, and exits without stopping it on a change. The
tasks that the worker is running would then lose an attempt.
"""

import os
import signal
import subprocess
import sys
import sysconfig
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from django.apps import apps
from django.utils.autoreload import get_child_arguments, iter_all_python_module_files

from quorumq import Worker

# Set for the child: the time at which it was started.
_STARTED_AT = "DJANGO_QUORUMQ_STARTED_AT"
_EXIT_TO_RELOAD = 3
_POLL_SECONDS = 0.5


def is_child() -> bool:
    return _STARTED_AT in os.environ


def run_child(worker: Worker) -> None:
    """Runs a worker until a signal, a change of a loaded module, or the end of the parent."""
    started_at, parent = float(os.environ.pop(_STARTED_AT)), os.getppid()
    changed = threading.Event()

    def watch() -> None:
        while os.getppid() == parent and not changed.wait(_POLL_SECONDS):
            if path := _changed_file(iter_all_python_module_files(), started_at):
                print(f"{path} changed, reloading.", flush=True)
                changed.set()
        worker.stop(0)

    threading.Thread(target=watch, name="quorumq-reloader", daemon=True).start()
    worker.run()
    if changed.is_set():
        sys.exit(_EXIT_TO_RELOAD)


def supervise() -> int:
    """Runs this command in a child, again after each change. Returns the exit code."""
    child: subprocess.Popen[bytes] | None = None
    is_stopping = has_reloaded = False

    def forward(number: int, _: object) -> None:
        nonlocal is_stopping
        is_stopping = True
        if child is not None:
            child.send_signal(number)

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, forward)
    while not is_stopping:
        started_at = time.time()
        environment = {**os.environ, _STARTED_AT: str(started_at)}
        child = subprocess.Popen(get_child_arguments(), env=environment)
        if is_stopping:
            child.terminate()
        code = child.wait()
        if code == _EXIT_TO_RELOAD:
            has_reloaded = True
        elif code == 0 or not has_reloaded:
            return 0 if is_stopping and code < 0 else code
        elif not is_stopping:
            print("The worker has failed. Waiting for a change of the code.", flush=True)
            while not is_stopping and not _changed_file(_project_files(), started_at):
                time.sleep(_POLL_SECONDS)
    return 0


def _project_files() -> Iterable[Path]:
    """The faulty module may be newer than this process."""
    yield from iter_all_python_module_files()
    for app in apps.get_app_configs():
        if not Path(app.path).is_relative_to(sysconfig.get_path("purelib")):
            yield from Path(app.path).rglob("*.py")


def _changed_file(paths: Iterable[Path], since: float) -> Path | None:
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            # A file with a time in the future must not cause one reload after the other.
            if any(since < one <= time.time() for one in (status.st_mtime, status.st_ctime)):
                return path
    return None
