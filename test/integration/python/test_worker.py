import asyncio
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from dataclasses import dataclass
from datetime import date
from unittest import mock

from support import DEADLINE, Case, new_queue, until

from quorumq import (
    AsyncClient,
    Context,
    FailTask,
    PostponeTask,
    RetryTask,
    TaskFailedError,
    _engine,
    task,
)

# Every stop waits for the last claim.
_engine._CLAIM_WAIT_SECONDS = 1


@dataclass
class Order:
    day: date


class WorkerCase(Case):
    def work(self, handler, **options):
        worker = self.client.create_worker(tasks=[task(self.queue)(handler)], **options)
        worker.start()
        self.addCleanup(worker.stop, 0)
        return worker

    def enqueue(self, payload=1, **options):
        return self.client.tasks.enqueue(self.queue, payload, **options)

    def failure_of(self, handle) -> TaskFailedError:
        with self.assertRaises(TaskFailedError) as raised:
            handle.result(DEADLINE)
        return raised.exception


class OutcomeTest(WorkerCase):
    def test_payloads_and_results_are_converted_and_validated(self):
        def handler(order: Order) -> "date":
            return order.day if order.day.year > 2000 else "never"

        self.work(handler)
        day = date(2030, 1, 2)
        self.assertEqual(
            self.client.tasks.enqueue(task(self.queue)(handler), Order(day)).result(), day
        )
        for payload, text in [(7, "invalid payload.day: "), ("1999-01-01", "invalid result: ")]:
            error = self.failure_of(self.enqueue({"day": payload}))
            self.assertEqual((error.state, error.task.attempts), ("failed", 1))
            self.assertIn(text, str(error))

    def test_an_exception_is_stored_and_logged_with_its_traceback_and_causes(self):
        def handler(payload):
            if payload == "exit":
                sys.exit(3)
            if payload == "huge":
                raise OSError("\udc80\x00" * 500_000)
            try:
                try:
                    {}["to"]
                except KeyError:
                    int("x")
            except ValueError as error:
                raise subprocess.SubprocessError("no\nmail") from error

        self.work(handler)
        with self.assertLogs("quorumq.worker", "WARNING") as logs:
            error = self.failure_of(self.enqueue(max_attempts=2, backoff_seconds="1ms"))
        self.assertEqual([one.levelname for one in logs.records], ["WARNING", "ERROR"])
        self.assertIs(logs.records[0].exc_info[0], subprocess.SubprocessError)
        self.assertEqual((error.state, error.failure_reason), ("failed", "out_of_attempts"))
        self.assertEqual(error.task.error, "SubprocessError: no mail")
        self.assertEqual(error.exception.type, "subprocess.SubprocessError")
        self.assertEqual([one.type for one in error.exception.causes], ["ValueError", "KeyError"])
        self.assertRegex(error.exception.stack, r'^Traceback.*\n  File ".*test_worker.py", line')
        self.assertIn('int("x")', str(error.__cause__))
        self.assertEqual(error.task.attempt_history[0].exception, error.exception)
        for payload, kind in [("exit", "SystemExit"), ("huge", "OSError")]:
            exception = self.failure_of(self.enqueue(payload, max_attempts=1)).exception
            self.assertEqual(exception.type, kind)
            self.assertIn("in handler", exception.stack)

    def test_a_handler_chooses_how_its_task_ends(self):
        steps = [PostponeTask("busy", delay_seconds="10ms"), RetryTask("again", delay_seconds=0)]
        attempts = []

        def handler(payload, context):
            attempts.append(context.attempt)
            raise steps.pop(0) if steps else FailTask("no account", result={"account": 7})

        self.work(handler)
        error = self.failure_of(self.enqueue(backoff_seconds="1d", backoff_policy="fixed"))
        self.assertEqual(attempts, [1, 1, 2])
        self.assertEqual((error.task.error, error.result), ("no account", {"account": 7}))

    def test_a_delay_that_is_out_of_range_is_clamped(self):
        steps = [PostponeTask("busy", delay_seconds=-1), RetryTask("limited", delay_seconds=2e9)]

        def handler(payload):
            raise steps.pop(0)

        self.work(handler)
        handle = self.enqueue()
        stored = until(lambda: (one := handle.get()).exception and one)
        self.assertEqual((stored.state, stored.exception.type), ("delayed", "quorumq.RetryTask"))
        self.assertNotIn("_errors", stored.exception.stack)

    def test_a_result_that_cannot_be_stored_fails_its_task(self):
        self.work(lambda size: "x" * size if size else object())
        for size in (0, 1_100_000, 20_000_000):
            error = self.failure_of(self.enqueue(size))
            self.assertEqual((error.state, error.task.attempts), ("failed", 1))

    def test_an_error_that_the_server_rejects_is_reported_as_plain_text(self):
        def handler(payload):
            raise ValueError("aé")

        self.work(handler)
        with mock.patch("quorumq._settlement._shorten", lambda text, size: text + "b" * 5000):
            error = self.failure_of(self.enqueue(max_attempts=1))
        self.assertEqual(error.failure_reason, "out_of_attempts")
        self.assertIn("a?b", str(error))

    def test_progress_log_and_workflow_results(self):
        proceed = threading.Event()

        def handler(payload, context: Context):
            context.progress(0.5, "half")
            proceed.wait(DEADLINE)
            context.log("done")
            context.progress(1)
            context.set_cost(3)
            return payload + sum(one.result for one in context.task.results.values())

        self.work(handler)
        first = {"name": "a", "queue": self.queue, "payload": 1}
        tasks = [first, first | {"name": "b", "payload": 2, "after": ["a"]}]
        self.client.request("POST", "/workflows", {"id": self.queue, "tasks": tasks})
        a, b = (
            self.client.tasks.handle(self.queue, one["id"])
            for one in sorted(self.stored(), key=lambda one: one["workflowTask"])
        )
        until(lambda: a.get().progress_text == "half")
        proceed.set()
        self.assertEqual((b.result(DEADLINE), b.get().progress), (3, 1))
        log = self.client.request("GET", f"/tasks/{b.id}/log")
        self.assertEqual([line["text"] for line in log["lines"]], ["done"])

    def test_concurrency_is_used_and_not_exceeded(self):
        barrier, threads = threading.Barrier(3, timeout=DEADLINE), threading.Semaphore(3)

        def handler(payload):
            assert threads.acquire(blocking=False)
            barrier.wait()
            threads.release()

        handles = [self.enqueue(max_attempts=1) for _ in range(9)]
        self.work(handler, concurrency=3)
        self.assertEqual([one.result(DEADLINE) for one in handles], [None] * 9)


class AbortTest(WorkerCase):
    def test_cancellations_and_lost_leases_reach_the_handler(self):
        contexts = {}

        def handler(payload, context):
            if payload not in contexts:
                contexts[payload] = context
                context.sleep(DEADLINE)

        self.work(handler, lease_seconds=9)
        canceled, taken = self.enqueue("canceled"), self.enqueue("lease_lost")
        until(lambda: len(contexts) == 2)
        canceled.cancel()
        token = contexts["lease_lost"].task.raw["leaseToken"]
        self.client.request("POST", f"/tasks/{taken.id}/abandon", {"leaseToken": token})
        for reason, context in contexts.items():
            context.log("a report is sent before the next renewal is due")
            self.assertEqual(until(lambda c=context: c.abort_reason), reason)

    def test_a_time_limit_fails_the_attempt_whatever_the_handler_does(self):
        proceed = threading.Event()
        self.addCleanup(proceed.set)

        def handler(payload, context):
            if payload == "hangs":
                proceed.wait(DEADLINE)
            elif payload == "returns":
                until(lambda: context.abort_reason)
            else:
                context.sleep(DEADLINE)

        self.work(handler, concurrency=1, time_limit_seconds="300ms")
        for payload, limit in [("hangs", None), ("returns", None), ("raises", 0.2)]:
            error = self.failure_of(self.enqueue(payload, max_attempts=1, time_limit_seconds=limit))
            self.assertIn(f"exceeded its time limit of {limit or 0.3} s", str(error))

    def test_a_stop_finishes_short_tasks_and_returns_the_others(self):
        started, proceed = [], threading.Event()

        def handler(payload, context):
            started.append(payload)
            proceed.wait(DEADLINE) if payload == "short" else context.sleep(DEADLINE)

        worker = self.work(handler, grace_seconds=DEADLINE)
        short, long = self.enqueue("short"), self.enqueue("long")
        until(lambda: len(started) == 2)
        worker._engine.stop()
        proceed.set()
        short.result(DEADLINE)
        worker.stop(0)
        self.assertEqual((long.get().state, long.get().attempts), ("ready", 0))

    def test_a_stop_returns_the_tasks_of_a_claim_in_flight(self):
        accept, started = _engine.Engine._accept, []

        def stop_before_response(engine, records):
            if records:
                engine.stop()
            accept(engine, records)

        handle = self.enqueue()
        with mock.patch.object(_engine.Engine, "_accept", stop_before_response):
            self.client.create_worker(
                queues=[self.queue], handler=lambda p: started.append(p)
            ).run()
        stored = handle.get()
        self.assertEqual((stored.state, stored.attempts, started), ("ready", 0, []))

    def test_a_later_sigint_ends_the_grace_period(self):
        exit_codes = []

        def handler(payload, context):
            # A forked child must still die of SIGTERM.
            ready = (fork := multiprocessing.get_context("fork")).Event()
            child = fork.Process(target=lambda: (ready.set(), until(lambda: False)))
            child.start()
            ready.wait(DEADLINE)
            child.terminate()
            child.join()
            exit_codes.append(child.exitcode)
            os.kill(os.getpid(), signal.SIGTERM)
            while True:
                context.sleep("600ms")
                os.kill(os.getpid(), signal.SIGINT)

        handle = self.enqueue()
        self.client.create_worker(queues=[self.queue], handler=handler, grace_seconds="1d").run()
        self.assertEqual((handle.get().state, handle.get().attempts), ("ready", 0))
        self.assertEqual(exit_codes, [-signal.SIGTERM])
        self.assertIs(signal.getsignal(signal.SIGINT), signal.default_int_handler)


class AsyncTest(WorkerCase):
    def test_leases_are_renewed_while_handlers_block_the_loop_or_a_thread(self):
        def outlast_first_lease(context):
            first = context.task.raw["leaseUntil"]
            until(lambda: self.client.tasks.get(context.task.id).raw["leaseUntil"] > first)
            return context.attempt

        @task(self.queue)
        async def on_loop(payload, context):
            return outlast_first_lease(context)

        on_thread = task(new_queue())(lambda payload, context: outlast_first_lease(context))

        async def main():
            tasks = [on_loop, on_thread]
            async with AsyncClient() as client, client.create_worker(tasks=tasks, lease_seconds=9):
                handles = await client.tasks.enqueue_many(one.with_(1) for one in tasks)
                return [await one.result(DEADLINE) for one in handles]

        self.assertEqual(asyncio.run(main()), [1, 1])
        self.assertRaisesRegex(TypeError, "AsyncClient", self.client.create_worker, tasks=[on_loop])

    def test_async_handlers_are_canceled(self):
        reasons = []

        async def handler(payload, context):
            try:
                if payload == "signal":
                    os.kill(os.getpid(), signal.SIGTERM)
                await asyncio.sleep(DEADLINE)
            except asyncio.CancelledError:
                reasons.append(context.abort_reason)
                raise

        async def main():
            client = AsyncClient()
            worker = client.create_worker(
                queues=[self.queue], handler=lambda *both: handler(*both), grace_seconds=0
            )
            other = client.create_worker(queues=[new_queue()], handler=handler)
            running = asyncio.gather(worker.run(), other.run())
            slow = await client.tasks.enqueue(self.queue, 1, time_limit_seconds=1, max_attempts=1)
            with self.assertRaisesRegex(TaskFailedError, "time limit"):
                await slow.result(DEADLINE)
            last = await client.tasks.enqueue(self.queue, "signal")
            await running
            stored = await last.get()
            await client.close()
            return stored

        stored = asyncio.run(main())
        self.assertEqual((stored.state, stored.attempts, reasons[-1]), ("ready", 0, "closed"))

    def test_an_async_handler_that_exits_fails_only_its_attempt(self):
        async def handler(payload):
            raise KeyboardInterrupt if payload == "KeyboardInterrupt" else SystemExit

        async def main():
            async with AsyncClient() as client:
                worker = client.create_worker(queues=[self.queue], handler=handler)
                running = asyncio.create_task(worker.run())
                for kind in ("KeyboardInterrupt", "SystemExit"):
                    handle = await client.tasks.enqueue(self.queue, kind, max_attempts=1)
                    with self.assertRaisesRegex(TaskFailedError, f"failed: {kind}"):
                        await handle.result(DEADLINE)
                await worker.stop()
                await running

        asyncio.run(main())

    def test_a_worker_notices_that_its_event_loop_is_closed(self):
        async def start():
            worker = AsyncClient().create_worker(queues=[self.queue], handler=lambda p: p)
            await worker.start()
            return worker

        worker = asyncio.run(start())
        handle = self.enqueue()
        worker._engine.stopped.result(DEADLINE)
        self.assertEqual(handle.get().state, "ready")
