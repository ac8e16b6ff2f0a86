import sys
from argparse import ArgumentParser
from contextlib import suppress
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, task_backends
from django.tasks.exceptions import InvalidTask

from quorumq import Duration, QuorumQError
from quorumq.django import reloader
from quorumq.django.backend import QuorumQBackend


def duration(text: str) -> Duration:
    with suppress(ValueError):
        return float(text)
    return text


class Command(BaseCommand):
    help = "Runs the tasks of a QuorumQ backend until SIGTERM or SIGINT."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="The alias in TASKS.")
        add("--queue", action="append", help="Repeatable. Defaults to the backend's QUEUES.")
        add("--concurrency", type=int, help="The number of threads. Defaults to 10.")
        add("--lease", type=duration, help="The lease duration, such as 30s.")
        add("--time-limit", type=duration, help="The time limit of an attempt, such as 5m.")
        add("--grace", type=duration, help="The grace period of a stop. Defaults to 20s.")
        add("--noreload", action="store_true", help="With DEBUG, do not restart for changed code.")

    def handle(self, *_: object, **options: Any) -> None:
        backend = task_backends[options["backend"]]
        if not isinstance(backend, QuorumQBackend):
            raise CommandError(f"the task backend {options['backend']!r} is not a QuorumQBackend")
        queues = options["queue"] or sorted(backend.queues)
        if not queues:
            raise CommandError("--queue is required, because the backend's QUEUES is empty")
        if settings.DEBUG and not options["noreload"] and not reloader.is_child():
            sys.exit(reloader.supervise())
        self.stdout.write(f"Starting a worker for the queues {', '.join(queues)}.")
        try:
            worker = backend.create_worker(
                queues,
                concurrency=options["concurrency"],
                lease_seconds=options["lease"],
                time_limit_seconds=options["time_limit"],
                grace_seconds=options["grace"],
            )
            if reloader.is_child():
                reloader.run_child(worker)
            else:
                worker.run()
        except (InvalidTask, QuorumQError, ValueError) as error:
            raise CommandError(str(error)) from error
