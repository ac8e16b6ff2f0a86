"""QUORUMQ_URL names the leader of three nodes, and LEADER_PID its process."""

import asyncio
import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from support import DEADLINE, Case, until

from quorumq import AsyncClient

TASKS = 50
BATCH = 10


class FailoverTest(Case):
    def test_nothing_is_lost_or_duplicated_when_the_leader_is_killed_under_load(self):
        runs, ids, killed = [], {}, threading.Event()
        # A claim that is lost with the leader costs an attempt, and waits for its lease.
        options = {"lease_seconds": 5, "backoff_seconds": "1ms", "max_attempts": 20}

        def handler(payload, context):
            runs.append((payload, context.task.raw["leaseToken"]))
            if payload == "single-30" and not killed.is_set():
                killed.set()
                os.kill(int(os.environ["LEADER_PID"]), signal.SIGKILL)
            return payload

        def names(prefix):
            """Keeps the load on until the leader is dead, and for TASKS more."""
            left, count = TASKS, 0
            while left > 0:
                left -= killed.is_set()
                yield f"{prefix}-{(count := count + 1)}"

        def singly():
            for name in names("single"):
                ids[name] = self.client.tasks.enqueue(self.queue, name, **options).id

        async def in_batches():
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                for batch in zip(*[names("batch")] * BATCH, strict=False):
                    tasks = [{"queue": self.queue, "payload": name, **options} for name in batch]
                    handles = await client.tasks.enqueue_many(tasks)
                    ids.update(zip(batch, (one.id for one in handles), strict=True))
                    await asyncio.to_thread(
                        until, lambda: killed.is_set() or len(ids) < len(runs) + 50
                    )

        def unfinished():
            stats = self.client.request("GET", f"/queues/{self.queue}/stats")
            return stats["ready"] + stats["delayed"] + stats["leased"]

        with self.client.create_worker(queues=[self.queue], handler=handler):
            with ThreadPoolExecutor() as pool:
                for job in [pool.submit(singly), pool.submit(asyncio.run, in_batches())]:
                    job.result()
            until(lambda: unfinished() == 0)
        stored = self.stored()
        self.assertCountEqual([(one["payload"], one["id"]) for one in stored], ids.items())
        self.assertEqual({one["state"] for one in stored}, {"completed"})
        # A task runs again only under a new lease, which the server grants after one expires.
        self.assertEqual(set(Counter(runs).values()), {1})
        self.assertEqual({payload for payload, _ in runs}, set(ids))
