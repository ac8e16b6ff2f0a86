import asyncio
from unittest import mock

from support import DEADLINE, Case, new_queue

from quorumq import AsyncClient, BulkError, FailTask, QuorumQError, _batches, _engine

# Every stop waits for the last claim.
_engine._CLAIM_WAIT_SECONDS = 1


@mock.patch.object(_batches, "_PAGE_ITEMS", 2)
class BatchTest(Case):
    def members(self, count):
        return ({"queue": self.queue, "payload": i} for i in range(count))

    def test_a_batch_fails_is_retried_and_creates_each_follow_up_once(self):
        broken = {3}

        def handler(payload):
            if payload in broken:
                raise FailTask("broken")
            return payload

        follow_up = {"queue": new_queue(), "payload": 1}
        batch = self.client.batches.create(
            self.queue, on_success=follow_up, on_finish=follow_up, retention_seconds="1h"
        )
        self.assertEqual(
            [batch.duplicate, self.client.batches.create(batch.id).duplicate], [False, True]
        )
        self.assertEqual(batch.add(self.members(6))[0].get().batch_id, batch.id)
        self.client.tasks.enqueue(self.queue, 6, batch_id=batch.id)
        with self.assertRaises(TimeoutError):
            batch.wait(0)
        self.assertEqual(batch.close().total, 7)
        with self.assertRaises(BulkError) as raised:
            batch.add(self.members(1))
        self.assertEqual(raised.exception.results[0].code, "batch_closed")

        with self.client.create_worker(queues=[self.queue], handler=handler):
            failed = batch.wait(DEADLINE)
            self.assertEqual((failed.state, failed.on_success_task_id), ("failed", None))
            self.assertEqual([one.error for one in batch.results("failed")], ["broken"])
            broken.clear()
            batch.retry()
            completed = batch.wait(DEADLINE)
        self.assertEqual((completed.state, completed.counts["completed"]), ("completed", 7))
        self.assertEqual(completed.on_finish_task_id, failed.on_finish_task_id)
        self.assertEqual(
            self.client.tasks.get(completed.on_success_task_id).follows_batch, batch.id
        )
        self.assertEqual(sorted(one.result for one in batch.results()), list(range(7)))
        self.assertIn(batch.id, [one.id for one in self.client.batches.list("completed")])
        batch.delete()
        with self.assertRaisesRegex(QuorumQError, "not_found"):
            batch.get()

    def test_a_batch_is_canceled_with_asyncio(self):
        async def members():
            for one in self.members(5):
                yield one

        async def main():
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                created = await client.batches.create(close_within_seconds="1h")
                batch = client.batches.handle(created.id)
                await batch.add(members())
                self.assertIn(batch.id, [one.id async for one in client.batches.list("open")])
                await batch.cancel()
                self.assertEqual((await batch.wait(DEADLINE)).state, "canceled")
                self.assertEqual([one.state async for one in batch.results()], ["canceled"] * 5)
                await batch.delete()

        asyncio.run(main())

    def test_a_task_of_another_batch_is_rejected(self):
        with self.assertRaisesRegex(ValueError, "batch_id"):
            self.client.batches.handle("a").add([{"queue": "q", "payload": 1, "batch_id": "b"}])
