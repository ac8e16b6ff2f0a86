import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timezone
from unittest import mock

from support import DEADLINE, Case, new_queue, until

from quorumq import (
    AsyncClient,
    FailTask,
    QuorumQError,
    RetryTask,
    TaskAborted,
    TaskFailedError,
    TaskSuspended,
    _engine,
    _lease,
    _step_batcher,
    _step_log,
)

# Every stop waits for the last claim.
_engine._CLAIM_WAIT_SECONDS = 1
# On a busy machine, a suspended handler must still end before its next execution starts.
_lease.ABORT_SECONDS = DEADLINE / 2


@dataclass
class Quote:
    day: date


class StepCase(Case):
    def enqueue(self, payload=1, **options):
        return self.client.tasks.enqueue(self.queue, payload, **options)

    def suspended(self, handle, reason="signal"):
        return until(lambda: (task := handle.get()).waits_for == reason and task)

    def failure_of(self, handle) -> TaskFailedError:
        with self.assertRaises(TaskFailedError) as raised:
            handle.result(DEADLINE)
        return raised.exception

    def names(self, handle):
        return [one.name for one in self.client.tasks.steps(handle.id).steps]


class StepTest(StepCase):
    def work(self, handler, **options):
        worker = self.client.create_worker(queues=[self.queue], handler=handler, **options)
        worker.start()
        self.addCleanup(worker.stop, 0)

    def test_a_retry_skips_finished_steps_and_gets_the_same_values(self):
        calls, seen, keys = [], [], []

        def flaky(call):
            keys.append(call.idempotency_key)
            if len(keys) == 1:
                raise RetryTask("later", delay_seconds=0)

        def handler(payload, context):
            step = context.step
            values = [
                step.run("pair", lambda one=1: calls.append(one) or (1, {2: 3})),
                step.run("typed", lambda: Quote(date(2030, 1, 2)), result=Quote),
                step.run("large/50% ?", lambda: calls.append(2) or "x" * 100_000),
                step.run("nothing", lambda: calls.append(3)),
            ]
            try:
                step.run("declined", lambda: calls.append(4) or fail("declined"))
            except FailTask as error:
                seen.append([*values, str(error)])
            step.run("flaky", flaky)

        self.work(handler)
        handle = self.enqueue()
        handle.result(DEADLINE)
        expected = [[1, {"2": 3}], Quote(date(2030, 1, 2)), "x" * 100_000, None, "declined"]
        self.assertEqual((seen, calls), ([expected] * 2, [1, 2, 3, 4]))
        self.assertEqual(keys, [f"{handle.id}:flaky"] * 2)
        self.assertEqual(self.client.tasks.get_step(handle.id, "large/50% ?").result, "x" * 100_000)

        self.client.tasks.retry(handle.id, from_step="nothing")
        handle.result(DEADLINE)
        self.assertEqual(calls, [1, 2, 3, 4, 3, 4])

    def test_waits_free_the_slot_and_cost_no_attempt(self):
        def handler(payload, context):
            step = context.step
            step.sleep_until("past", datetime(2000, 1, 1, tzinfo=timezone.utc))
            step.sleep("day", "1d")
            early = step.wait_for("early")
            late = step.wait_for("second", signal="quote", payload=Quote, timeout_seconds="1h")
            never = step.wait_for("never", timeout_seconds=0.01)
            return [early.payload, late.payload.day.year, never]

        self.work(handler, concurrency=1)
        first, second = self.enqueue(max_attempts=1, idempotency_key=self.queue), self.enqueue()
        sent = [first.signal("early", signal_id="a") for _ in range(2)]
        self.assertEqual([one.duplicate for one in sent], [False, True])
        self.suspended(second, "sleep")
        self.assertIsNotNone(self.suspended(first, "sleep").run_at)
        self.client.request("POST", "/tasks/change", {"action": "run-now", "ids": [first.id]})
        self.suspended(first)
        self.client.tasks.signal(None, "quote", Quote(date(2030, 1, 2)), idempotency_key=self.queue)
        self.assertEqual((first.result(DEADLINE), first.get().attempts), ([None, 2030, None], 1))
        signals = self.client.tasks.steps(first.id).signals
        self.assertEqual([one.consumed_by for one in signals], ["early", "second"])
        with self.assertRaises(QuorumQError) as raised:
            first.signal("early")
        self.assertEqual(raised.exception.code, "already_settled")

    def test_a_suspension_survives_a_handler_that_catches_everything(self):
        events = []

        def handler(payload, context):
            try:
                with suppress(Exception):
                    return context.step.wait_for("go").payload
            except BaseException as error:
                events.append((type(error), context.abort_reason))
                with suppress(TaskSuspended):
                    context.step.run("undo", lambda: events.append("undo"))
                return fail("ignored") if payload == "raises" else "ignored"
            finally:
                events.append("finally")

        self.work(handler)
        for payload in ("returns", "raises"):
            events.clear()
            self.suspended(handle := self.enqueue(payload))
            handle.signal("go", "done")
            self.assertEqual(handle.result(DEADLINE), "done")
            self.assertEqual(events, [(TaskSuspended, "suspended"), "finally", "finally"])

    @mock.patch.object(_lease, "ABORT_SECONDS", 0.1)
    def test_a_handler_that_does_not_end_is_suspended_anyway(self):
        release = threading.Event()

        def handler(payload, context):
            with suppress(BaseException):
                context.step.wait_for("go")
            release.wait(DEADLINE)

        self.work(handler)
        self.suspended(self.enqueue())
        release.set()

    def test_mistakes_fail_the_task_even_if_they_are_caught(self):
        mistakes = {
            "used twice": lambda step: [step.run("a", int), step.sleep("a", 0)],
            "cannot nest": lambda step: step.run("a", lambda: step.run("b", int)),
            "1 to 128": lambda step: step.run("é" * 65, int),
            "step.invoke": lambda step: step.invoke(self.queue, 1, unknown=1),
            "cannot be stored": lambda step: step.run("a", lambda: "x" * 5_000_000),
            "priority": lambda step: step.invoke(self.queue, 1, priority="high"),
        }

        def handler(payload, context):
            with suppress(BaseException):
                mistakes.get(payload, lambda step: step.run("a", int))(context.step)
            return "returned"

        self.work(handler)
        handles = {text: self.enqueue(text) for text in [*mistakes, "valid"]}
        self.assertEqual(handles.pop("valid").result(DEADLINE), "returned")
        for text, handle in handles.items():
            error = self.failure_of(handle)
            self.assertEqual(error.state, "failed")
            self.assertIn(text, error.task.error)

    @mock.patch.object(_lease, "ABORT_SECONDS", 0.1)
    def test_a_loop_that_repeats_a_name_forever_is_ended(self):
        ended = threading.Event()

        def handler(payload, context):
            try:
                while True:
                    with suppress(Exception):
                        context.step.run("a", lambda: 1 / 0)
            finally:
                ended.set()

        self.work(handler)
        self.assertIn("used twice", self.failure_of(self.enqueue()).task.error)
        self.assertTrue(ended.wait(DEADLINE))

    def test_a_caught_exception_is_stored_at_the_suspension(self):
        trail = []

        def card():
            trail.append("card")
            raise ConnectionResetError("declined")

        def handler(payload, context):
            try:
                context.step.run("Zürich", card)
            except ConnectionError as error:
                trail.append(str(error))
                context.step.wait_for("go")
                raise

        self.work(handler)
        self.suspended(handle := self.enqueue())
        handle.signal("go")
        self.assertEqual((self.failure_of(handle).state, handle.get().attempts), ("failed", 1))
        self.assertEqual(trail, ["card", "declined", "declined"])

    def test_a_renamed_wait_gets_the_signal_and_an_invalid_one_can_be_discarded(self):
        names = ["old"]
        self.work(lambda _, c: c.step.wait_for(names[-1], signal="ok", payload=int).payload)
        self.suspended(handle := self.enqueue())
        names.append("new")
        handle.signal("ok", "invalid")
        self.assertIn("'new' with discard_signals", self.failure_of(handle).task.error)
        handle.signal("ok", 7)
        self.client.tasks.retry(handle.id, from_step="old", discard_signals=True)
        self.assertEqual(handle.result(DEADLINE), 7)

    @mock.patch.multiple(_step_log, _QUOTA_SECONDS=1, _UPGRADE_SECONDS=1)
    def test_an_upgrade_and_a_quota_use_no_attempt_and_a_failed_child_only_one(self):
        attempt = _step_batcher.StepBatcher._attempt
        codes = {b'"load"': "upgrading", b'"invoke"': "rate_limited"}

        async def reject_once(batcher, batch):
            for operation in list(codes):
                if operation in batch[0].body:
                    return [QuorumQError(codes.pop(operation), "not yet")]
            return await attempt(batcher, batch)

        def handler(payload, context):
            return fail("no") if payload == "child" else context.step.invoke(self.queue, "child")

        with mock.patch.object(_step_batcher.StepBatcher, "_attempt", reject_once):
            self.work(handler)
            task = self.failure_of(self.enqueue()).task
        self.assertEqual((task.state, task.attempts, codes), ("failed", 1, {}))

    def test_a_variable_survives_a_retry(self):
        pages = []

        def handler(payload, context):
            variable = context.step.variable("page", 0)
            while variable.value < 4:
                if (variable.value, context.attempt) == (2, 1):
                    raise RetryTask("later", delay_seconds=0)
                pages.append(variable.value)
                variable.save(variable.value + 1)

        self.work(handler)
        self.enqueue().result(DEADLINE)
        self.assertEqual(pages, [0, 1, 2, 3])

    def test_a_child_reports_its_failure_and_is_canceled_with_its_parent(self):
        unworked = new_queue()

        def handler(payload, context):
            if payload == "child":
                raise FailTask("declined")
            try:
                context.step.invoke(self.queue, "child")
            except TaskFailedError as error:
                context.step.invoke(unworked, [error.state, error.task.error])

        self.work(handler)
        handle = self.enqueue()
        until(lambda: unworked in self.names(handle))
        child = self.client.tasks.get(self.client.tasks.get_step(handle.id, unworked).child_id)
        self.assertEqual((child.payload, child.parent_id), (["failed", "declined"], handle.id))
        handle.cancel()
        until(lambda: self.client.tasks.get(child.id).state == "canceled")

    def test_a_failed_child_keeps_its_reason_after_it_was_purged(self):
        def handler(payload, context):
            if payload == "child":
                raise FailTask("declined")
            try:
                context.step.invoke(self.queue, "child")
            except TaskFailedError as error:
                reason = error.failure_reason
            path = f"/queues/{self.queue}/purge"
            if self.client.request("POST", path, {"states": ["failed"]})["purged"] > 0:
                raise RetryTask("again", delay_seconds=0)
            return reason

        self.work(handler)
        self.assertEqual(self.enqueue().result(DEADLINE), "permanent")

    def test_a_running_step_on_another_thread_delays_the_suspension(self):
        started, calls = threading.Event(), []

        def slow():
            started.set()
            until(lambda: "go" in self.names(handles[0]))
            calls.append(1)

        def handler(payload, context):
            until(lambda: handles)
            with ThreadPoolExecutor() as pool:
                pool.submit(context.step.run, "slow", slow)
                started.wait(DEADLINE)
                context.step.wait_for("go")

        handles = []
        self.work(handler)
        handles.append(self.enqueue())
        self.suspended(handles[0])
        handles[0].signal("go")
        handles[0].result(DEADLINE)
        self.assertEqual(calls, [1])

    def test_a_canceled_task_stores_no_step(self):
        reasons = []

        def handler(payload, context):
            try:
                context.step.run("a", lambda: self.client.tasks.cancel(context.task.id).state)
            except TaskAborted as error:
                reasons.append(error.reason)

        self.work(handler)
        handle = self.enqueue()
        self.assertEqual((until(lambda: reasons), self.names(handle)), (["canceled"], []))


class AsyncStepTest(StepCase):
    def run_with(self, handler, script):
        """Calls the blocking `script` while an asyncio worker runs."""

        async def main():
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                await client.create_worker(queues=[self.queue], handler=handler).start()
                await asyncio.to_thread(script)

        asyncio.run(main())

    def test_steps_and_children_run_in_parallel(self):
        calls = []

        async def note(value):
            await asyncio.sleep(0)
            calls.append(value)
            return value

        async def handler(payload, context):
            if payload != "parent":
                return payload * 2
            step = context.step

            async def chain():
                return [await step.run(name, lambda name=name: note(name)) for name in "abc"]

            children = (step.invoke(self.queue, i, name=f"child {i}") for i in range(20))
            go, names, *doubled = await asyncio.gather(step.wait_for("go"), chain(), *children)
            variable = await step.variable("sum", 0)
            await variable.save(sum(doubled))
            return [go.payload, names, variable.value]

        def script():
            handle = self.enqueue("parent")
            self.suspended(handle)
            self.assertEqual(calls, ["a", "b", "c"])
            handle.signal("go", 1)
            self.assertEqual(handle.result(DEADLINE), [1, ["a", "b", "c"], 380])
            self.assertEqual((len(calls), len(self.stored())), (3, 21))

        # The lambda hides that the handler is a coroutine function.
        self.run_with(lambda payload, context: handler(payload, context), script)

    def test_a_race_has_the_same_winner_in_every_execution(self):
        winners = []

        async def handler(payload, context):
            step = context.step
            calls = {name: step.wait_for(name) for name in ("a", "b")}
            calls["run"] = step.run("run", asyncio.Event().wait) if payload == "busy" else None
            tasks = [asyncio.create_task(call, name=name) for name, call in calls.items() if call]
            done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for one in pending:
                one.cancel()
            await asyncio.gather(*done)
            winners.append([one.get_name() for one in done])
            await step.wait_for("end")

        def script():
            for payload, first, second in [
                ("idle", "a", "b"),
                ("idle", "b", "a"),
                ("busy", "b", "a"),
            ]:
                winners.clear()
                handle = self.enqueue(payload)
                until(lambda handle=handle: {"a", "b"} <= set(self.names(handle)))
                handle.signal(first)
                until(lambda handle=handle: "end" in self.names(handle))
                self.suspended(handle)
                handle.signal(second)
                handle.signal("end")
                handle.result(DEADLINE)
                self.assertEqual(winners, [[first]] * max(len(winners), 2))

        self.run_with(handler, script)

    def test_a_run_does_not_overtake_a_wait_that_is_being_confirmed(self):
        confirming, saved = threading.Event(), threading.Event()
        send = _step_log.StepLog.send

        async def confirm_slowly(log, operation, fields):
            if fields.get("confirm"):
                confirming.set()
                await asyncio.to_thread(saved.wait, DEADLINE)
                await asyncio.sleep(0.05)
            response = await send(log, operation, fields)
            if operation == "save":
                saved.set()
            return response

        async def handler(payload, context):
            await asyncio.to_thread(until, lambda: signaled)
            work = context.step.run("run", lambda: asyncio.to_thread(confirming.wait, DEADLINE))
            tasks = [asyncio.create_task(call) for call in (context.step.wait_for("go"), work)]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            has_won = tasks[0].done()
            await asyncio.gather(*tasks)
            return has_won

        def script():
            signaled.append((handle := self.enqueue()).signal("go"))
            self.assertTrue(handle.result(DEADLINE))

        signaled = []
        with mock.patch.object(_step_log.StepLog, "send", confirm_slowly):
            self.run_with(handler, script)

    def test_the_exception_of_an_asyncio_task_is_stored_only_if_it_was_retrieved(self):
        calls = []

        def flaky(name):
            calls.append(name)
            return 1 / (calls.count(name) - 1)

        async def handler(payload, context):
            step = context.step
            with suppress(ZeroDivisionError):
                await asyncio.gather(step.run("caught", lambda: flaky("caught")))
            later = asyncio.create_task(step.run("later", lambda: flaky("later")))
            await asyncio.wait([later])
            await step.wait_for("go")
            return await later

        def script():
            self.suspended(handle := self.enqueue())
            handle.signal("go")
            self.assertEqual((handle.result(DEADLINE), calls), (1, ["caught", "later", "later"]))

        self.run_with(handler, script)

    def test_gather_cannot_swallow_a_suspension(self):
        async def handler(payload, context):
            calls = (context.step.wait_for(name) for name in "ab")
            return [one.payload for one in await asyncio.gather(*calls, return_exceptions=True)]

        def script():
            handle = self.enqueue(max_attempts=1)
            for name in "ab":
                self.suspended(handle)
                handle.signal(name, name)
            self.assertEqual(handle.result(DEADLINE), ["a", "b"])

        self.run_with(handler, script)

    @mock.patch.object(_lease, "ABORT_SECONDS", 0.1)
    def test_a_loop_that_catches_everything_does_not_block_other_tasks(self):
        over = threading.Event()

        async def handler(payload, context):
            while payload == "loop" and not over.is_set():
                with suppress(BaseException):
                    await context.step.wait_for("go")

        def script():
            try:
                self.suspended(self.enqueue("loop"))
                self.enqueue().result(DEADLINE)
            finally:
                over.set()

        self.run_with(handler, script)

    def test_the_calls_of_a_producer(self):
        async def main():
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                handle = await client.tasks.enqueue(self.queue, 1, idempotency_key=self.queue)
                await handle.signal("a", 1)
                await client.tasks.signal(None, "b", idempotency_key=self.queue)
                signals = (await client.tasks.steps(handle.id)).signals
                self.assertEqual(
                    [(one.name, one.payload) for one in signals], [("a", 1), ("b", None)]
                )
                for call in (
                    client.tasks.get_step(handle.id, "a"),
                    client.tasks.retry(handle.id, from_step="a"),
                ):
                    with self.assertRaisesRegex(QuorumQError, "not_found"):
                        await call

        asyncio.run(main())


def fail(text):
    raise FailTask(text)
