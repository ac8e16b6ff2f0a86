"""What Django tasks declare, and the reloading worker. Runs in the project of test_django.py."""

import os
import subprocess
import sys
from datetime import datetime, timezone

import django
import pytest
from support import DEADLINE, until

django.setup()

from django.tasks import default_task_backend, task
from django.tasks.exceptions import InvalidTask
from shop.tasks import digest

from quorumq import RetryTask


@task(max_attempts=2, takes_context=True)
def fail(context):
    raise RetryTask("always", delay_seconds=0)


@task
def fail_by_default():
    raise RetryTask("always", delay_seconds=0)


def plain():
    pass


def attempts_of(server, result):
    server.drain()
    result.refresh()
    return result.attempts


def test_a_call_precedes_the_task_the_queue_and_the_backend(quorumq_server):
    default_task_backend.create_worker().start()
    assert attempts_of(quorumq_server, fail_by_default.enqueue()) == 3
    quorumq_server.client.queues.set("default", max_attempts=4)
    assert attempts_of(quorumq_server, fail_by_default.enqueue()) == 4
    assert attempts_of(quorumq_server, fail.enqueue()) == 2
    once = fail.using(max_attempts=1, idempotency_key="k").using(priority=1)
    assert attempts_of(quorumq_server, once.enqueue()) == 1
    assert once.enqueue().id == once.enqueue().id


@pytest.mark.quorumq(start_at=datetime(2030, 1, 1, tzinfo=timezone.utc))
def test_the_worker_publishes_limits_and_schedules(quorumq_server):
    default_task_backend.create_worker().start()
    assert quorumq_server.client.limits.get("queue:digests").concurrency == 1
    quorumq_server.advance("7h")
    [run] = quorumq_server.enqueued("digests")
    assert (run.max_attempts, digest.get_result(run.id).return_value) == (1, "daily digest")


def test_what_the_worker_would_not_find_is_refused():
    with pytest.raises(InvalidTask, match="module `tasks` of an installed app"):
        task(limit={"concurrency": 1})(plain)
    with pytest.raises(TypeError, match="did you mean 'max_attempts'"):
        fail.using(max_attempt=1)


def test_a_change_of_the_code_reloads_the_worker(tmp_path):
    def write(body):
        (tmp_path / "edited.py").write_text(f"from django.tasks import task\n@task\ndef f():{body}")

    def value_of(handle):
        return handle.result(DEADLINE)["returnValue"]

    # The first version runs until it is stopped.
    started = tmp_path / "started"
    write(f" import time; open({str(started)!r}, 'w'); time.sleep(600)")
    settings = "from config.settings import *\nTASKS['default']['QUEUES'] = []\n"
    (tmp_path / "open_settings.py").write_text(settings)
    command = ["manage.py", "quorumq_worker", "--queue", "edited", "--settings", "open_settings"]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}
    worker = subprocess.Popen([sys.executable, *command], env=environment, stdout=subprocess.PIPE)
    try:
        tasks = default_task_backend.client.tasks
        payload = {"task": "edited.f", "args": [], "kwargs": {}}
        handle = tasks.enqueue("edited", payload, max_attempts=1)
        until(started.exists)
        write(" return 'new'")
        assert value_of(handle) == "new"

        (tmp_path / "open_settings.py").write_text("broken")
        assert any(b"Waiting for a change" in line for line in worker.stdout)
        (tmp_path / "open_settings.py").write_text(settings)
        assert value_of(tasks.enqueue("edited", payload)) == "new"
    finally:
        worker.terminate()
        worker.communicate()
    assert worker.returncode == 0
