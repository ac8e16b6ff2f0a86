"""Values pass through a server unchanged."""

from datetime import date
from decimal import Decimal
from uuid import UUID, uuid4

from pydantic import BaseModel, Field, SecretStr
from support import DEADLINE, new_queue
from test_schemas import Charge
from test_worker import WorkerCase

from quorumq import FailTask, RetryTask, task


class Job(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    token: SecretStr
    user_id: int = Field(0, serialization_alias="userId")
    dry_run: bool = Field(False, exclude=True)


class ArrivalTest(WorkerCase):
    def test_a_model_arrives_equal_in_every_attempt_and_as_signal_child_and_result(self):
        job, seen = Job(token="t-123", user_id=2**60 + 1, dry_run=True), []

        @task(new_queue())
        def child(job: Job, dry_run=False) -> Job:
            seen.append(dry_run or job)
            return job

        @task(self.queue, signals={"go": Job})
        def parent(job: Job, context) -> Job:
            seen.append(job)
            if len(seen) == 1:
                raise RetryTask("again", delay_seconds=0)
            seen.append(context.step.wait_for("go").payload)
            seen.append(context.step.run("step", lambda: job, result=Job))
            return context.step.invoke(child, job)

        handle = self.client.tasks.enqueue(parent, job)
        handle.signal("go", job)
        with self.client.create_worker(tasks=[parent, child]):
            self.assertEqual(handle.result(DEADLINE), job)
        self.assertEqual(seen, [job] * max(len(seen), 5))

    def test_values_without_a_type_arrive_equal(self):
        value = {1: (date.max, Decimal("1.50")), "$type": {2**60}}

        def handler(payload, context):
            if payload == "fail":
                raise FailTask("no", result=value)
            return [payload, context.step.wait_for("go").payload]

        handle = self.enqueue()
        self.assertEqual(self.client.tasks.update(handle.id, payload=value).payload, value)
        handle.signal("go", value)
        self.work(handler)
        self.assertEqual(handle.result(DEADLINE), [value, value])
        self.assertEqual(self.failure_of(self.enqueue("fail")).result, value)

    def test_a_result_that_would_change_fails_without_a_retry(self):
        def handler(payload) -> Charge:
            return Charge(amount=5)

        self.work(handler)
        failed = self.failure_of(self.enqueue()).task
        self.assertEqual((failed.failure_reason, failed.attempts), ("permanent", 1))
        self.assertIn("result.amount", failed.error)
