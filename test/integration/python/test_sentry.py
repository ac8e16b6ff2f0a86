"""Runs beside tracking.py of src/docs/reference/python.md."""

import sentry_sdk
from support import DEADLINE, Case
from tracking import client

from quorumq import TaskFailedError, task


class SentryTest(Case):
    def test_an_error_is_reported_once_with_its_own_context(self):
        events = []
        sentry_sdk.init("http://key@127.0.0.1:1/1", before_send=lambda e, _: events.append(e))

        @task(self.queue, max_attempts=1)
        def handler(payload, context):
            sentry_sdk.set_tag(payload, "set")
            context.step.sleep("pause", "1ms")
            return {"good": 1}[payload]

        with client, client.create_worker(tasks=[handler], concurrency=1):
            client.tasks.enqueue(handler, "good").result(DEADLINE)
            sentry_sdk.continue_trace({"sentry-trace": f"{'a' * 32}-{'b' * 16}"})
            handle = client.tasks.enqueue(handler, "bad")
            self.assertRaises(TaskFailedError, handle.result, DEADLINE)
        [event] = events
        self.assertEqual(event["exception"]["values"][-1]["type"], "KeyError")
        self.assertEqual(event["tags"], {"queue": self.queue, "task_id": handle.id, "bad": "set"})
        self.assertEqual(event["contexts"]["trace"]["trace_id"], "a" * 32)
