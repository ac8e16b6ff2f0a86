"""Runs in a Django project with the files of src/docs/reference/python.md, beside its worker."""

import asyncio
import unittest
from datetime import timedelta

import django
from support import until

django.setup()

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.tasks import default_task_backend, task
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone
from shop.accounts import greeting, sign_up, welcome_tomorrow

from quorumq import RetryTask


@task(takes_context=True)
def succeed_in(context, attempt):
    if context.attempt < attempt:
        raise RetryTask("not yet", delay_seconds=0)
    return context.attempt


@task
async def add(a, *, b):
    return a + b


@task
def now():
    return timezone.now()


@task
def echo(value):
    return value


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def setUpModule():
    call_command("migrate", verbosity=0)


class DjangoTest(unittest.TestCase):
    def test_a_task_is_enqueued_only_by_a_commit(self):
        results = []

        def receiver(task_result, **_):
            results.append(task_result)

        task_enqueued.connect(receiver)
        with transaction.atomic():
            sign_up("bob")
            transaction.set_rollback(True)
        sign_up("ada")
        [result] = results
        self.assertEqual(greeting(finished(result).id), "Welcome, ada")
        self.assertEqual((result.attempts, result.errors), (1, []))
        self.assertTrue(result.started_at and result.finished_at)

    def test_run_after_and_priority(self):
        result_id = welcome_tomorrow(User(pk=1))
        self.assertEqual(greeting(result_id), "READY")
        stored = default_task_backend.client.tasks.get(result_id)
        self.assertGreater(stored.run_at, timezone.now() + timedelta(hours=23))
        for given, expected in [(-100, 0), (-1, 3), (0, 4), (1, 5), (10, 7), (100, 9)]:
            result = add.using(priority=given, run_after=stored.run_at).enqueue(1, b=2)
            self.assertEqual(default_task_backend.client.tasks.get(result.id).priority, expected)
            self.assertEqual(add.get_result(result.id).task, result.task)

    def test_attempts_and_errors(self):
        result = finished(succeed_in.enqueue(2))
        self.assertEqual((result.return_value, result.attempts, len(result.errors)), (2, 2, 1))
        result = finished(succeed_in.enqueue(4))
        self.assertEqual((result.status, result.attempts), ("FAILED", 3))
        self.assertIs(result.errors[-1].exception_class, RetryTask)
        self.assertIn("in succeed_in", result.errors[-1].traceback)

    def test_a_return_value_that_cannot_be_stored_does_not_repeat_the_work(self):
        result = finished(now.enqueue())
        self.assertEqual((result.status, result.attempts), ("FAILED", 1))
        self.assertIn("invalid return value", result.errors[0].traceback)

    def test_arguments_and_return_values_arrive_equal(self):
        value = {7: [2**60], "$type": float("inf")}
        self.assertEqual(finished(echo.enqueue(value)).return_value, value)

    def test_async_tasks(self):
        self.assertEqual(finished(asyncio.run(add.aenqueue(1, b=2))).return_value, 3)

    def test_only_django_tasks_are_run_or_returned(self):
        tasks = default_task_backend.client.tasks
        call = tasks.enqueue("default", {"task": "os.abort", "args": [], "kwargs": {}})
        until(lambda: call.get().state == "failed")
        for result_id in ("7", "01890a5d-ac96-774b-bcce-b30209900000", tasks.enqueue("b", 1).id):
            self.assertRaises(TaskResultDoesNotExist, add.get_result, result_id)
