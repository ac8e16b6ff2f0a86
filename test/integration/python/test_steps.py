import asyncio
import http.client
import json
import pickle
import socket
import subprocess
import sys
import threading
import unittest
import urllib.error
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from types import MappingProxyType
from unittest import mock

import httpx
from support import DEADLINE, Case, new_queue, until

from quorumq import (
    AsyncClient,
    FailTask,
    PostponeTask,
    QuorumQError,
    RetryTask,
    TaskAborted,
    TaskFailedError,
    TaskSuspended,
    _engine,
    _lease,
    _step_batcher,
    _step_calls,
    _step_execution,
    task,
)
from quorumq._step_errors import error_data_of, restore_error
from quorumq._step_log import StepLog

# Every stop waits for the last claim.
_engine._CLAIM_WAIT_SECONDS = 1
# On a busy machine, a suspended handler must still end before its next execution starts.
_lease.ABORT_SECONDS = DEADLINE / 2
_step_execution._CANCEL_POLL_SECONDS = _step_execution._POLL_SECONDS = 0.1
_step_execution._WORK_SECONDS = 0.05

AT_ONCE = {"backoff_policy": "fixed", "backoff_seconds": "10ms"}


@dataclass
class Quote:
    day: date


class Declined(Exception):
    def __init__(self, status, *, api_key):
        super().__init__(f"declined with {status}")
        self.status, self.api_key = status, api_key


def throw(error):
    raise error


class StepCase(Case):
    def abandon_with(self, handle, *items):
        """Stores these items like a worker that then fails."""
        claimed = self.client.request("POST", "/tasks/claim", {"queues": [self.queue]})
        token = {"leaseToken": claimed["leaseToken"]}
        sent = [{"taskId": handle.id, **token, **one} for one in [{"op": "open"}, *items]]
        self.client.request("POST", "/tasks/steps", {"items": sent})
        self.client.request("POST", f"/tasks/{handle.id}/abandon", token)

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
    def work(self, handler, concurrency=None, **definition):
        self.definition = task(self.queue, **definition)(handler)
        worker = self.client.create_worker(tasks=[self.definition], concurrency=concurrency)
        worker.start()
        self.addCleanup(worker.stop, 0)
        return worker

    def test_a_step_retries_by_itself_and_a_replay_gets_the_same_values(self):
        calls, seen, attempts = [], [], []
        errors = [
            PostponeTask("busy", delay_seconds="10ms"),
            RetryTask("later", delay_seconds="10ms"),
        ]

        def flaky(call):
            attempts.append((call.idempotency_key, call.attempt))
            if errors:
                raise errors.pop(0)

        def handler(payload, context):
            step = context.step
            values = [
                step.run("pair", lambda one=1: calls.append(one) or (1, {2: 3})),
                step.run("typed", lambda: Quote(date(2030, 1, 2)), result=Quote),
                step.run("large/50% ?", lambda: calls.append(2) or "x" * 100_000),
                step.run("nothing", lambda: calls.append(3)),
            ]
            try:
                step.run(
                    "declined", lambda: calls.append(4) or throw(FailTask("no")), max_attempts=5
                )
            except FailTask as error:
                seen.append([*values, str(error)])
            step.run("flaky", flaky, max_attempts=2)
            step.wait_for("replay")

        self.work(handler)
        self.suspended(handle := self.enqueue(max_attempts=1))
        seen[:] = seen[:1]
        handle.signal("replay")
        handle.result(DEADLINE)
        expected = [(1, {2: 3}), Quote(date(2030, 1, 2)), "x" * 100_000, None, "no"]
        self.assertEqual((seen, calls), ([expected] * 2, [1, 2, 3, 4]))
        self.assertEqual(attempts, [(f"{handle.id}:flaky", number) for number in (1, 1, 2)])
        self.assertEqual(self.client.tasks.get_step(handle.id, "large/50% ?").result, "x" * 100_000)

        self.client.tasks.retry(handle.id, from_step="nothing", force=True, repeat=True)
        handle.result(DEADLINE)
        self.assertEqual(calls, [1, 2, 3, 4, 3, 4])
        self.assertEqual(attempts[-1][0], f"{handle.id}.1:flaky")

    def test_a_saga_compensates_only_after_the_last_attempt_and_is_then_not_retried(self):
        trail, seen = [], []

        def handler(failures, context):
            def ship(call):
                if call.attempt <= failures:
                    raise Declined(503, api_key="secret")
                trail.append("ship")

            context.step.run("charge", lambda: trail.append("charge"))
            try:
                context.step.run("ship", ship, max_attempts=2, **AT_ONCE)
            except Declined as error:
                seen.append((type(error), str(error), vars(error).get("api_key"), error.status))
                context.step.cleanup.run("refund", lambda: trail.append("refund"))
                context.step.wait_for("replay")
                raise

        self.work(handler)
        self.enqueue(1).result(DEADLINE)
        self.suspended(handle := self.enqueue(2))
        handle.signal("replay")
        failed = self.failure_of(handle)
        self.assertEqual(trail, ["charge", "ship", "charge", "refund"])
        self.assertEqual(seen, [(Declined, "declined with 503", None, 503)] * 2)
        self.assertEqual((failed.task.step, failed.failure_reason), ("ship", "out_of_attempts"))
        self.assertIn("in ship", failed.exception.stack)
        history = [(one.step, one.step_attempt) for one in failed.task.attempt_history]
        self.assertEqual(history, [("ship", 1), ("ship", 2), ("ship", None)])
        with self.assertRaisesRegex(QuorumQError, "precondition_failed"):
            self.client.tasks.retry(handle.id)

    def test_a_retry_continues_at_the_step_that_has_failed(self):
        calls = []

        def handler(payload, context):
            context.step.run("a", lambda: calls.append("a"))
            return context.step.run("b", lambda: calls.append("b") or 1 / (len(calls) - 2))

        self.work(handler)
        self.failure_of(handle := self.enqueue(max_attempts=1))
        self.client.tasks.retry(handle.id)
        self.assertEqual((handle.result(DEADLINE), calls), (1, ["a", "b", "b"]))

    def test_an_attempt_that_takes_another_path_after_a_compensation_is_refused(self):
        trail = []

        def handler(payload, context):
            try:
                if not trail:
                    raise OSError("outside a step")
            except OSError:
                context.step.run("refund", lambda: trail.append("refund"))
                raise
            context.step.run("ship", lambda: trail.append("ship"))

        self.work(handler)
        self.assertIn(
            "does not reach the step 'refund' again, which has already completed",
            str(self.failure_of(self.enqueue(**AT_ONCE))),
        )
        self.assertEqual(trail, ["refund"])

    def test_a_replay_skips_a_cleanup_step_only_after_a_forced_retry(self):
        trails = {"ship": [], "return": []}

        def handler(payload, context):
            step, trail = context.step, trails[payload]
            step.run("charge", lambda: None)
            if not trail:
                step.cleanup.run("refund", lambda: trail.extend(self.names(context.task)))
                step.wait_for("reviewed")
            if payload == "ship":
                step.run("ship", lambda: trail.append("ship"))

        self.work(handler)
        for payload, trail in trails.items():
            handle = self.enqueue(payload)
            self.suspended(handle)
            handle.signal("reviewed")
            self.assertIn("does not reach the step 'refund'", str(self.failure_of(handle)))
            self.assertEqual(trail, ["charge", "refund"])
            self.client.tasks.retry(handle.id, force=True)
            handle.result(DEADLINE)
        self.assertEqual(trails["ship"], ["charge", "refund", "ship"])

    def test_a_new_step_neither_causes_a_refund_nor_hides_a_missing_one(self):
        added, refunds = set(), []

        def handler(payload, context):
            step = context.step
            step.run("open", lambda: None)
            try:
                if "early" in added:
                    step.run("check", lambda: None)
            finally:
                if "early" in added:
                    step.cleanup.run("close", lambda: None)
            step.run("charge", lambda: None)
            try:
                if "locked" in added:
                    step.run("check", lambda: None)
                step.cleanup.run("unlock", lambda: None)
                step.wait_for("approved")
            except Exception:
                step.cleanup.run("refund", lambda: refunds.append(payload))
                raise

        self.work(handler)
        cases = [("early", "step 'charge'", "canceled"), ("locked", "step 'unlock'", "completed")]
        for place, message, state in cases:
            handle = self.enqueue(place)
            self.suspended(handle)
            added.add(place)
            handle.cancel() if state == "canceled" else handle.signal("approved")
            self.assertIn(message, str(self.failure_of(handle)))
            added.clear()
            self.client.tasks.retry(handle.id)
            until(lambda handle=handle, state=state: handle.get().state == state)
        self.assertEqual(refunds, ["early"])

    def test_a_task_whose_last_completed_step_was_removed_can_be_canceled(self):
        names = ["charge", "check"]

        def handler(payload, context):
            for name in names:
                context.step.run(name, lambda: None)
            context.step.wait_for("approved")

        self.work(handler, on_cancel=lambda *_: None)
        self.suspended(handle := self.enqueue())
        names.pop()
        handle.cancel()
        self.assertEqual(self.failure_of(handle).state, "canceled")

    def test_a_failure_hook_follows_the_refund_if_a_new_step_has_failed_the_task(self):
        added, trail = [], []

        def handler(payload, context):
            step = context.step
            step.run("charge", lambda: None)
            try:
                for name in added:
                    step.run(name, lambda: None)
                step.cleanup.run("unlock", lambda: None)
                step.wait_for("approved")
            except Exception:
                step.cleanup.run("refund", lambda: trail.append("refund"))
                raise

        self.work(handler, on_failure=lambda *_: trail.append("hook"))
        self.suspended(handle := self.enqueue())
        added.append("check")
        handle.signal("approved")
        self.failure_of(handle)
        self.assertEqual(trail, ["refund", "hook"])

    @mock.patch.object(_lease, "ABORT_SECONDS", 0.1)
    def test_the_time_limit_of_a_step_fails_its_attempt_even_if_it_hangs(self):
        release = threading.Event()
        self.addCleanup(release.set)

        def handler(payload, context):
            work = release.wait if payload == "hangs" else lambda: context.sleep(DEADLINE)
            try:
                context.step.run("slow", work, time_limit_seconds="50ms", max_attempts=1)
            except TimeoutError as error:
                return [str(error), context.abort_reason]

        self.work(handler)
        for handle in [self.enqueue("hangs"), self.enqueue("stops")]:
            text = "the step 'slow' exceeded its time limit of 0.05 s"
            self.assertEqual(handle.result(DEADLINE), [text, None])
        with self.assertLogs("quorumq.worker", "WARNING") as logs:
            release.set()
            until(lambda: any("'slow'" in one and "has succeeded" in one for one in logs.output))

    def test_a_step_without_attempts_is_logged_as_a_permanent_failure(self):
        self.work(lambda payload, context: context.step.run("ship", lambda: 1 / 0, max_attempts=1))
        with self.assertLogs("quorumq.worker", "ERROR") as logs:
            self.failure_of(self.enqueue())
        self.assertIn("failed permanently", logs.output[0])

    def test_a_result_that_cannot_be_stored_is_logged_as_a_failed_attempt(self):
        self.work(lambda payload, context: context.step.run("ship", lambda: object()))
        with self.assertLogs("quorumq.worker", "WARNING") as logs:
            self.failure_of(self.enqueue())
        self.assertIn("the step 'ship' of task", logs.output[0])

    def test_waits_free_the_slot_and_cost_no_attempt(self):
        def handler(payload, context):
            step = context.step
            step.sleep_until("past", datetime(2000, 1, 1, tzinfo=timezone.utc))
            step.sleep("day", "1 day")
            early = step.wait_for("early")
            late = step.wait_for("second", signal="quote", payload=Quote, timeout="1h")
            never = step.wait_for("never", timeout=timedelta(milliseconds=10))
            self.assertEqual(pickle.loads(pickle.dumps(early)), early)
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
        with self.assertRaisesRegex(QuorumQError, "already_settled"):
            first.signal("early")

    def test_declared_signals_are_checked_by_the_sender_and_by_the_wait(self):
        self.work(lambda _, c: c.step.wait_for("quote").payload.day.year, signals={"quote": Quote})
        handle = self.client.tasks.enqueue(self.definition, 1)
        self.assertRaisesRegex(
            ValueError, "signals.quote.day", handle.signal, "quote", {"day": "x"}
        )
        self.assertRaisesRegex(ValueError, "do not include", handle.signal, "other")
        self.client.tasks.signal(handle.id, "quote", "invalid")
        handle.signal("quote", Quote(date(2030, 1, 2)))
        self.assertEqual(handle.result(DEADLINE), 2030)
        lines = self.client.request("GET", f"/tasks/{handle.id}/log")["lines"]
        self.assertIn("has skipped a signal", lines[0]["text"])

    def test_a_suspension_releases_locks_and_runs_no_step_in_finally_or_except(self):
        trail, permit = [], threading.Semaphore(1)

        def handler(payload, context):
            try:
                with permit, suppress(Exception):
                    return context.step.wait_for("go").payload
            except BaseException as error:
                trail.append((type(error), context.abort_reason))
                with suppress(TaskSuspended):
                    context.step.cleanup.run("undo", lambda: trail.append("undo"))
                return "ignored"
            finally:
                with suppress(TaskSuspended):
                    context.step.run("finally", lambda: trail.append("finally"))

        self.work(handler)
        handles = [self.enqueue(), self.enqueue()]
        for handle in handles:
            self.suspended(handle)
        for handle in handles:
            handle.signal("go", "done")
            self.assertEqual(handle.result(DEADLINE), "done")
        self.assertEqual(trail, [(TaskSuspended, None)] * 2 + ["finally"] * 2)

    @mock.patch.object(_lease, "ABORT_SECONDS", 0.1)
    def test_a_thread_that_works_outside_steps_gets_to_its_next_step(self):
        asked, suspended = [], {"branch": threading.Event(), "root": threading.Event()}

        def handler(payload, context):
            def ask():
                suspended[payload].wait(DEADLINE)
                context.step.run("ask", lambda: asked.append(payload))

            def wait():
                context.step.wait_for("go")

            with ThreadPoolExecutor() as pool:
                pool.submit(ask if payload == "branch" else wait)
                wait() if payload == "branch" else ask()

        self.work(handler)
        for payload, event in suspended.items():
            self.suspended(handle := self.enqueue(payload))
            event.set()
            until(lambda payload=payload: payload in asked)
            handle.signal("go")
            handle.result(DEADLINE)
        self.assertEqual(asked, ["branch", "root"])

    def test_a_cleanup_loop_compensates_after_another_thread_has_received_an_outcome(self):
        effects = []
        entered, charging, probed = threading.Event(), threading.Event(), threading.Event()

        def charge():
            charging.set()
            probed.wait(DEADLINE)
            effects.append("charge")

        def handler(payload, context):
            step = context.step

            def buy():
                entered.wait(DEADLINE)
                step.run("quote", lambda: None)
                step.run("charge", charge)

            def undo(_, current):
                entered.set()
                charging.wait(DEADLINE)
                refund = pool.submit(current.step.run, "refund", lambda: effects.append("refund"))
                # Each takes a request, so a refund that is not held back runs meanwhile.
                for name in "abc":
                    current.step.sleep(name, "0s")
                probed.set()
                return current.done(refund.result())

            with ThreadPoolExecutor(2) as pool:
                pool.submit(buy)
                with suppress(FailTask):
                    step.run("reserve", lambda: throw(FailTask("no")))
                step.cleanup.loop("items", 0, undo)

        self.work(handler)
        self.enqueue().result(DEADLINE)
        self.assertEqual(effects, ["charge", "refund"])

    def test_a_signal_as_a_condition_fails_the_task_even_if_the_error_is_caught(self):
        def handler(payload, context):
            with suppress(Exception):
                return bool(context.step.wait_for("ok"))

        self.work(handler)
        handle = self.enqueue()
        handle.signal("ok", True)
        self.assertIn("no truth value", self.failure_of(handle).task.error)

    def test_mistakes_fail_the_task_even_if_they_are_caught(self):
        def forever(step):
            while True:
                with suppress(Exception):
                    step.run("b", int)

        mistakes = {
            "'a' is used twice": lambda step: [step.run("a", int), step.sleep("a", "0s")],
            "'b' is used twice": forever,
            "cannot be nested": lambda step: step.run("a", lambda: step.run("b", int)),
            "1 to 255": lambda step: step.run("é" * 128, int),
            "needs a unit": lambda step: step.sleep("a", 5000),
            "max_attempts": lambda step: step.run("a", int, max_attempts=0),
            "step.invoke": lambda step: step.invoke(self.queue, 1, unknown=1),
            "priority": lambda step: step.invoke(self.queue, 1, priority="high"),
            "is async": lambda step: step.run("a", lambda: asyncio.sleep(0)),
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
            self.assertIn(text, error.task.error)
            self.assertEqual(error.failure_reason, "permanent")

    def test_a_result_that_cannot_be_stored_fails_its_task_and_a_retry_continues(self):
        calls, results = [], {"class": {"rows": [object()]}, "large": "x" * 5_000_000}

        def handler(payload, context):
            context.step.run("charge", lambda: calls.append("charge"))
            try:
                context.step.run("ship", lambda: calls.append("ship") or results[payload])
            except Exception:
                return context.step.cleanup.run("refund", lambda: calls.append("refund"))
            return "shipped"

        self.work(handler)
        for payload, path in {"class": r"result.rows\[0\]: ", "large": "result"}.items():
            calls.clear()
            handle = self.enqueue(payload)
            self.assertRegex(str(self.failure_of(handle)), f"'ship' has run, but.*: {path}")
            results[payload] = 200
            self.client.tasks.retry(handle.id)
            self.assertEqual(handle.result(DEADLINE), "shipped")
            self.assertEqual(calls, ["charge", "ship", "ship"])

    def test_a_state_that_cannot_be_stored_fails_its_task_and_a_retry_continues(self):
        calls, states = [], {"class": object(), "large": "x" * 5_000_000}

        def handler(payload, context):
            def body(state, round):
                if state:
                    return round.done("shipped")
                round.step.run("ship", lambda: calls.append("ship"))
                return states[payload]

            try:
                return context.step.loop("parcels", 0, body)
            except Exception:
                return context.step.cleanup.run("refund", lambda: calls.append("refund"))

        self.work(handler)
        for payload in list(states):
            calls.clear()
            handle = self.enqueue(payload)
            self.assertRegex(str(self.failure_of(handle)), "'parcels' has run, but.*: state")
            states[payload] = 1
            self.client.tasks.retry(handle.id)
            self.assertEqual(handle.result(DEADLINE), "shipped")
            self.assertEqual(calls, ["ship"])

    def test_a_result_type_does_not_make_any_value_storable(self):
        def handler(payload, context):
            step = context.step
            state = step.loop("e", (Quote(date.min),), lambda state, round: round.done(state))
            step.run("c", lambda: state == (Quote(date.min),) and object(), result=object)

        self.work(handler)
        self.assertRegex(str(self.failure_of(self.enqueue())), "'c' has run, but.*: result")

    @mock.patch.object(_step_execution, "_POSTPONE_SECONDS", 0.01)
    def test_the_handler_sees_no_error_of_the_protocol(self):
        attempt, seen = _step_batcher.StepBatcher._attempt, []
        codes = {
            b'"open"': "upgrading",
            b'"invoke"': "rate_limited",
            b'"save"': "precondition_failed",
            b'"sleep"': "permission_denied",
        }

        async def reject_once(batcher, batch):
            for operation in list(codes):
                if operation in batch[0].body:
                    return [QuorumQError(codes.pop(operation), "not now")] * len(batch)
            return await attempt(batcher, batch)

        def handler(payload, context):
            if payload == "parent":
                try:
                    context.step.invoke(self.queue, "child")
                    context.step.run("a", int)
                    context.step.sleep("b", "0s")
                except Exception as error:
                    seen.append(error)

        with mock.patch.object(_step_batcher.StepBatcher, "_attempt", reject_once):
            self.work(handler)
            self.enqueue("parent", max_attempts=2, **AT_ONCE).result(DEADLINE)
        self.assertEqual((seen, codes), ([], {}))

    def test_a_loop_continues_with_its_round_and_keeps_no_steps(self):
        calls = []

        def body(total, round):
            total += round.step.run("add", lambda: calls.append(round.number) or round.number)
            round.step.sleep("pause", "10ms")
            return round.done(total) if round.number == 3 else total

        def handler(payload, context):
            total = context.step.loop("sum", 0, body)
            context.step.sleep("replay", "10ms")
            return total

        self.work(handler)
        self.assertEqual(((handle := self.enqueue()).result(DEADLINE), calls), (6, [0, 1, 2, 3]))
        self.assertEqual(self.names(handle), ["sum", "replay"])

    def test_a_step_waits_for_a_batch(self):
        batch = self.client.batches.create()

        def handler(payload, context):
            early = context.step.wait_for_batch("early", batch.id, timeout="10ms")
            context.step.run("close", lambda: batch.close().id)
            return [early, context.step.wait_for_batch("all", batch.id).state]

        self.work(handler)
        self.assertEqual(self.enqueue().result(DEADLINE), [None, "completed"])

    def test_a_child_is_not_retried_after_its_parent_has_returned_a_fallback(self):
        def handler(payload, context):
            if payload == "child":
                raise FailTask("declined")
            try:
                return context.step.invoke(self.queue, "child")
            except TaskFailedError as error:
                return error.task.id

        self.work(handler)
        child_id = self.enqueue().result(DEADLINE)
        with self.assertRaisesRegex(QuorumQError, "parent has already acted"):
            self.client.tasks.retry(child_id)

    def test_a_child_fails_times_out_or_is_canceled(self):
        unworked = new_queue()

        def handler(payload, context):
            if payload == "child":
                raise FailTask("declined")
            step, outcomes = context.step, []
            children = [
                step.start_child(self.queue, "child"),
                step.start_child(unworked, 1, name="late", timeout="10ms"),
                step.start_child(unworked, 1, name="unwanted"),
            ]
            children[2].cancel()
            for child in children:
                try:
                    child.result()
                except TaskFailedError as error:
                    outcomes.append([error.state, error.failure_reason, error.task.id == child.id])
            return outcomes

        self.work(handler)
        expected = [["failed", "permanent", True]] + [["canceled", None, True]] * 2
        self.assertEqual(self.enqueue().result(DEADLINE), expected)

    @mock.patch.object(_lease, "_HEARTBEAT_SECONDS_MAX", 0.05)
    @mock.patch.object(_lease, "_CANCEL_GRACE_SECONDS", 0.05)
    def test_a_refund_waits_for_a_running_child_without_steps(self):
        trail, release = [], threading.Event()
        self.addCleanup(release.set)

        def child(kind, context):
            trail.append("start")
            if kind == "ships":
                until(lambda: self.client.tasks.get(context.task.id).raw.get("ending"))
            elif kind == "stops":
                until(lambda: context.abort_reason)
            else:
                release.wait(DEADLINE)
                return
            trail.append(kind)

        def handler(payload, context):
            if isinstance(payload, str):
                return child(payload, context)
            try:
                return context.step.invoke(self.queue, payload[0])
            except QuorumQError:
                context.step.cleanup.run("refund", lambda: trail.append("refund"))
                raise

        self.work(handler)
        for kind, seconds_max, expected in [
            ("ships", DEADLINE, ["ships", "completed"]),
            ("stops", DEADLINE, ["stops", "refund", "canceled"]),
            ("hangs", 0.1, ["refund", "canceled"]),
        ]:
            with mock.patch.object(_lease, "_CANCEL_SECONDS_MAX", seconds_max):
                trail.clear()
                handle = self.enqueue([kind])
                until(lambda: trail)
                handle.cancel()
                with suppress(TaskFailedError):
                    handle.result(DEADLINE)
                self.assertEqual([*trail[1:], self.client.tasks.get(handle.id).state], expected)

    def test_a_cancel_is_sticky_and_runs_the_cleanup_and_then_the_hook(self):
        trail = []

        def on_cancel(payload, context):
            context.step.wait_for("replay")
            context.step.run("notify", lambda: trail.append(("hook", context.abort_reason)))

        def handler(payload, context):
            def work():
                trail.append("work")
                context.sleep(DEADLINE)

            step = context.step
            step.run("rent", int)
            try:
                with suppress(Exception):
                    if payload == "outside":
                        work()
                    step.sleep("keep", "1d") if payload == "waits" else step.run("work", work)
                step.run("more", lambda: trail.append("more"))
            except QuorumQError as error:
                step.cleanup.run("return", lambda code=error.code: trail.append(code))

        self.work(handler, on_cancel=on_cancel)
        for payload in ("waits", "runs", "outside"):
            handle = self.enqueue(payload)
            self.suspended(handle, "sleep") if payload == "waits" else until(lambda: trail)
            handle.cancel()
            self.suspended(handle)
            handle.signal("replay")
            self.assertEqual(self.failure_of(handle).state, "canceled")
            self.assertEqual([one for one in trail if one != "work"], ["canceled", ("hook", None)])
            trail.clear()

    def test_a_cancel_with_force_skips_the_cleanup(self):
        self.work(lambda _, context: context.step.wait_for("go"), on_cancel=lambda *_: None)
        self.suspended(handle := self.enqueue())
        self.assertEqual(handle.cancel(force=True).state, "canceled")

    def test_hooks_run_for_a_handler_without_steps(self):
        trail = []

        def handler(payload, context):
            trail.append(payload)
            try:
                context.sleep(DEADLINE) if payload == "waits" else throw(OSError("broken"))
            except TaskAborted as error:
                trail.append(error.reason)

        self.work(
            handler,
            on_cancel=lambda payload, context: trail.append("on_cancel"),
            on_failure=lambda payload, context, error: trail.append(error.task.error),
        )
        failed = self.failure_of(self.enqueue("fails", max_attempts=2, **AT_ONCE))
        self.assertEqual((failed.state, trail), ("failed", ["fails", "fails", "OSError: broken"]))
        handle = self.enqueue("waits")
        until(lambda: "waits" in trail)
        handle.cancel()
        self.assertEqual(self.failure_of(handle).state, "canceled")
        self.assertEqual(trail[3:], ["waits", "canceled", "on_cancel"])

    def test_a_stopping_worker_hands_back_between_steps(self):
        calls = []

        def stop(context):
            worker._engine.stop()
            until(lambda: all(lease.is_stopping for lease in worker._engine._leases))

        def handler(payload, context):
            context.step.run("a", lambda: stop(context))
            context.step.run("b", lambda: calls.append("b"))

        worker = self.work(handler)
        handle = self.enqueue()
        worker._engine.stopped.result(DEADLINE)
        stored = handle.get()
        self.assertEqual((stored.state, stored.attempts, calls), ("ready", 0, []))
        self.assertEqual(self.names(handle), ["a"])


@mock.patch.object(_step_execution, "_WORK_SECONDS", 1)
class LateCompensationTest(StepCase):
    """A thread of a shared pool works before its compensation, and the handler does not wait."""

    def cancel_with(self, work, **options):
        effects, pool = [], ThreadPoolExecutor()
        self.addCleanup(pool.shutdown)

        def handler(payload, context):
            def branch():
                try:
                    context.step.wait_for("paid")
                except QuorumQError:
                    work()
                    context.step.cleanup.run("refund", lambda: effects.append("refund"))

            pool.submit(branch)
            context.step.sleep("day", "1d")

        definition = task(self.queue, on_cancel=lambda *_: effects.append("hook"))(handler)
        with self.client.create_worker(tasks=[definition]):
            handle = self.enqueue(**options)
            until(lambda: len(self.names(handle)) == 2)
            handle.cancel()
            self.assertEqual(self.failure_of(handle).state, "canceled")
        return handle, effects

    def test_it_is_awaited(self):
        with self.assertNoLogs("quorumq.worker", "WARNING"):
            _, effects = self.cancel_with(lambda: threading.Event().wait(0.2), time_limit_seconds=1)
        self.assertEqual(effects, ["refund", "hook"])

    def test_it_is_reported_if_the_task_has_finished(self):
        finished = threading.Event()
        with self.assertLogs("quorumq.worker", "ERROR") as logs:
            handle, _ = self.cancel_with(lambda: finished.wait(DEADLINE))
            finished.set()
            until(lambda: logs.output)
        self.assertIn(f"step.cleanup.run does not run for the task {handle.id}", logs.output[0])


class RefusedCompensationTest(StepCase):
    def test_every_task_logs_the_steps_that_follow_a_refusal(self):
        def handler(payload, context):
            try:
                context.step.sleep("pack", "1d")
            except QuorumQError:
                try:
                    context.step.run("refund", self.fail)
                finally:
                    context.step.run("release", self.fail)

        with self.client.create_worker(tasks=[task(self.queue)(handler)]):
            for _ in range(2):
                handle = self.enqueue()
                until(lambda handle=handle: self.names(handle))
                with self.assertLogs("quorumq.worker", "WARNING") as logs:
                    handle.cancel()
                    self.assertEqual(self.failure_of(handle).state, "canceled")
                self.assertIn(f"task {handle.id}: the step 'refund' does not run", logs.output[0])
                lines = self.client.request("GET", f"/tasks/{handle.id}/log")["lines"]
                named = [line["text"].split("'")[1] for line in lines]
                self.assertEqual(named, ["refund", "release"])


class InterruptedStepTest(StepCase):
    """An order is canceled while no worker has it."""

    def setUp(self):
        super().setUp()
        self.effects = []

    def order(self, payload, context):
        step = context.step
        step.run("charge", lambda: self.effects.append("charge"))
        try:
            step.run("ship", lambda: context.raise_if_aborted() or self.effects.append("ship"))
        except QuorumQError:
            step.cleanup.run("refund", lambda: self.effects.append("refund"))
            raise
        step.run("mail", lambda: self.effects.append("mail"))

    def cancel_after_charge(self, *items):
        handle = self.enqueue()
        self.abandon_with(handle, {"op": "save", "name": "charge"}, *items)
        handle.cancel()
        return handle

    def test_the_step_of_a_worker_that_has_failed_runs_again(self):
        handle = self.cancel_after_charge()
        with self.client.create_worker(queues=[self.queue], handler=self.order):
            self.assertEqual((self.failure_of(handle).state, self.effects), ("canceled", ["ship"]))

    def test_no_step_runs_if_the_worker_has_stopped_between_steps(self):
        def charge():
            worker._engine.stop()
            until(lambda: all(one.is_stopping for one in worker._engine._leases))

        def handler(payload, context):
            context.step.run("charge", charge)
            context.step.run("ship", lambda: self.effects.append("ship"))

        worker = self.client.create_worker(queues=[self.queue], handler=handler)
        worker.start()
        handle = self.enqueue()
        until(lambda: self.names(handle))
        worker.stop()
        handle.cancel()
        with self.client.create_worker(queues=[self.queue], handler=self.order):
            self.failure_of(handle)
        self.assertEqual(self.effects, ["refund"])

    def test_a_task_stays_canceled_if_a_loop_has_caught_the_refusal(self):
        def body(_, round):
            with suppress(QuorumQError):
                round.step.wait_for("go")
            return round.done(None)

        def handler(payload, context):
            context.step.loop("poll", 0, body)
            context.step.cleanup.sleep("pause", "10ms")

        with self.client.create_worker(queues=[self.queue], handler=handler):
            handle = self.enqueue()
            self.suspended(handle)
            handle.cancel()
            self.assertEqual(self.failure_of(handle).state, "canceled")

    def test_a_step_that_follows_long_work_is_stored_before_it_begins(self):
        def handler(payload, context):
            threading.Event().wait(0.2)
            steps = self.client.tasks.steps
            return context.step.run("ship", lambda: [s.state for s in steps(context.task.id).steps])

        with self.client.create_worker(queues=[self.queue], handler=handler):
            self.assertEqual(self.enqueue().result(DEADLINE), ["running"])

    def state_of_step(self, context, name):
        steps = self.client.tasks.steps(context.task.id).steps
        return next((one.state for one in steps if one.name == name), None)

    def test_a_step_that_follows_a_compensation_is_stored_before_it_begins(self):
        def reserve():
            raise FailTask("no stock")

        def handler(payload, context):
            try:
                context.step.run("reserve", reserve)
            except FailTask:
                context.step.cleanup.run("refund", lambda: None)
            return context.step.run("mail", lambda: self.state_of_step(context, "mail"))

        with self.client.create_worker(queues=[self.queue], handler=handler):
            self.assertEqual(self.enqueue().result(DEADLINE), "running")

    def test_a_step_that_is_repeated_after_a_cancel_is_stored_before_it_begins(self):
        def handler(payload, context):
            context.step.run("charge", lambda: None)
            return context.step.run("ship", lambda: self.state_of_step(context, "ship"))

        handle = self.cancel_after_charge()
        with self.client.create_worker(queues=[self.queue], handler=handler):
            self.assertEqual(handle.result(DEADLINE), "running")

    def test_a_branch_reaches_its_step_before_another_is_canceled(self):
        async def handler(payload, context):
            async def ship():
                await asyncio.sleep(0.3)
                await context.step.run("ship", lambda: self.effects.append("ship"))

            await context.step.run("charge", lambda: None)
            await asyncio.gather(ship(), context.step.wait_for("never"))

        async def main():
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                await client.create_worker(queues=[self.queue], handler=handler).start()
                await asyncio.to_thread(self.failure_of, handle)

        handle = self.cancel_after_charge({"op": "wait", "name": "never"})
        asyncio.run(main())
        self.assertEqual(self.effects, ["ship"])

    def test_a_compensation_that_has_waited_follows_the_interrupted_step(self):
        async def undo(_, current):
            await current.step.run("undo", lambda: self.effects.append("undo"))
            return current.done(None)

        async def handler(payload, context):
            step = context.step
            await step.run("charge", lambda: None)
            try:
                ship = step.run("ship", lambda: self.effects.append("ship"))
                await asyncio.gather(step.wait_for("never"), ship)
            except QuorumQError:
                if payload == "sleep":
                    await step.cleanup.sleep("first", "0s")
                    await step.cleanup.run("undo", lambda: self.effects.append("undo"))
                else:
                    await step.cleanup.loop("first", 0, undo)
                raise

        async def main(handle):
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                await client.create_worker(queues=[self.queue], handler=handler).start()
                return await asyncio.to_thread(self.failure_of, handle)

        def store(handle, token, *items):
            body = {"items": [{"taskId": handle.id, **token, **one} for one in items]}
            results = self.client.request("POST", "/tasks/steps", body)["results"]
            self.assertEqual([one for one in results if "code" in one], [])

        for name, item in {
            "first round": {"op": "checkpoint", "rounds": 0, "result": 0},
            "later round": {"op": "checkpoint", "rounds": 2, "result": 0},
            "sleep": {"op": "sleep", "durationSeconds": 0},
        }.items():
            with self.subTest(name):
                self.effects.clear()
                self.queue = new_queue()
                handle = self.enqueue(name)
                claimed = self.client.request("POST", "/tasks/claim", {"queues": [self.queue]})
                token = {"leaseToken": claimed["leaseToken"]}
                charge, wait = {"op": "save", "name": "charge"}, {"op": "wait", "name": "never"}
                store(handle, token, {"op": "open"}, charge, wait)
                handle.cancel()
                store(handle, token, {"op": "confirm"}, {"name": "first", "cleanup": True, **item})
                self.client.request("POST", f"/tasks/{handle.id}/abandon", token)
                state = asyncio.run(main(handle)).state
                self.assertEqual((state, self.effects), ("canceled", ["ship", "undo"]))


class AsyncStepTest(StepCase):
    def run_with(self, handler, script, others=(), **definition):
        """Calls the blocking `script` while an asyncio worker runs."""

        async def main():
            asyncio.get_running_loop().set_exception_handler(lambda _, one: errors.append(one))
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                tasks = [task(self.queue, **definition)(handler), *others]
                await client.create_worker(tasks=tasks, grace_seconds=0).start()
                await asyncio.to_thread(script)

        errors = []
        asyncio.run(main())
        self.assertEqual(errors, [])

    def test_a_signal_as_a_condition_fails_the_task_even_if_the_error_is_caught(self):
        async def handler(payload, context):
            with suppress(Exception):
                return bool(await context.step.wait_for("ok"))

        def script():
            handle = self.enqueue()
            handle.signal("ok", True)
            self.assertIn("no truth value", self.failure_of(handle).task.error)

        self.run_with(handler, script)

    def test_a_call_that_is_not_awaited_fails_the_task_until_the_code_is_corrected(self):
        effects, forgotten = [], []

        async def handler(names, context):
            for name in names:
                if name in forgotten:
                    context.step.run(name, lambda name=name: effects.append(name))
                else:
                    await context.step.run(name, lambda name=name: effects.append(name))

        def script():
            for names, index in ((["ship"], 0), (["charge", "ship"], 0), (["charge", "ship"], 1)):
                effects[:], forgotten[:] = [], [names[index]]
                error = self.failure_of(handle := self.enqueue(names))
                self.assertIn(f"run({names[index]!r}) has not run", str(error))
                self.assertEqual(effects, names[:index])
                forgotten.clear()
                self.client.tasks.retry(handle.id)
                handle.result(DEADLINE)
                self.assertEqual(effects, names)

        with self.assertWarnsRegex(RuntimeWarning, "never awaited"):
            self.run_with(handler, script)

    def test_a_state_that_cannot_be_stored_fails_a_task_that_has_left_its_loop_behind(self):
        branches = []

        async def body(_, round):
            await round.step.run("ship", lambda: 1)
            return object()

        async def handler(_, context):
            branches.append(asyncio.ensure_future(context.step.loop("parcels", 0, body)))
            await asyncio.sleep(0)

        def script():
            self.assertRegex(str(self.failure_of(self.enqueue())), "'parcels' has run, but")

        self.run_with(handler, script)

    def test_a_refund_that_is_not_awaited_fails_the_task(self):
        effects, corrected = [], threading.Event()

        async def handler(_, context):
            step = context.step
            try:
                await step.run("charge", lambda: effects.append("charge"))
                await step.wait_for("approved")
                await step.run("ship", lambda: throw(FailTask("sold out")))
            except Exception:
                if corrected.is_set():
                    await step.cleanup.run("refund", lambda: effects.append("refund"))
                else:
                    step.run("notify", list)
                    step.cleanup.run("refund", lambda: effects.append("refund"))
                await step.cleanup.run("release", lambda: effects.append("release"))
                raise

        async def hook(*_):
            pass

        def script():
            for how in ("cancel", "fail"):
                with self.subTest(how, hooks=bool(hooks)):
                    effects.clear()
                    corrected.clear()
                    self.suspended(handle := self.enqueue())
                    handle.cancel() if how == "cancel" else handle.signal("approved")
                    self.assertIn("run('refund') has not run", str(self.failure_of(handle)))
                    self.assertEqual(handle.get().state, "failed")
                    self.assertEqual(effects, ["charge", "release"])
                    corrected.set()
                    if hooks and how == "fail":
                        with self.assertRaisesRegex(QuorumQError, "already acted on the failure"):
                            self.client.tasks.retry(handle.id)
                        continue
                    self.client.tasks.retry(handle.id)
                    self.failure_of(handle)
                    self.assertEqual(effects, ["charge", "release", "refund"])

        for hooks in ({}, {"on_cancel": hook, "on_failure": hook}):
            with self.assertWarnsRegex(RuntimeWarning, "never awaited"):
                self.run_with(handler, script, **hooks)

    def test_a_call_may_be_awaited_later_or_canceled_before_it_starts(self):
        async def handler(_, context):
            step = context.step
            asyncio.create_task(step.sleep("canceled", 1)).cancel()
            step.sleep("closed", 1).close()
            with suppress(FailTask):
                for call in [step.run("a", lambda: throw(FailTask("no"))), step.run("b", list)]:
                    await call
            with suppress(OSError):
                await asyncio.gather(step.run("dropped", list), throw(OSError()))
            calls = []
            calls.extend(map(step.run, "cd", [lambda: 1, lambda: 2]))
            results = [await call for call in calls]
            calls.append(step.cleanup.run("unneeded", list))
            return results

        def script():
            self.assertEqual(self.enqueue().result(DEADLINE), [1, 2])

        with self.assertWarnsRegex(RuntimeWarning, "never awaited"):
            self.run_with(handler, script)

    def test_a_branch_does_not_continue_after_its_round_on_a_worker_that_stops(self):
        effects, branches, workers = [], [], []

        async def body(_, current):
            begun, ended = asyncio.Event(), asyncio.Event()

            async def branch():
                await current.step.run("slow", lambda: begun.set() or ended.wait())
                effects.append("continued")

            branches.append(asyncio.create_task(branch()))
            await begun.wait()
            engine = workers[0]._engine
            engine.stop()
            await asyncio.to_thread(until, lambda: all(one.is_stopping for one in engine._leases))
            ended.set()
            return current.done(None)

        async def handler(payload, context):
            await context.step.loop("rounds", 0, body)

        async def main():
            async with AsyncClient(timeout_seconds=DEADLINE) as client:
                workers.append(client.create_worker(queues=[self.queue], handler=handler))
                await workers[0].start()
                await asyncio.to_thread(workers[0]._engine.stopped.result, DEADLINE)

        handle = self.enqueue()
        asyncio.run(main())
        self.assertEqual((handle.get().state, effects), ("ready", []))
        self.assertIn("rounds/0/slow", self.names(handle))

    def test_a_task_waits_for_a_loop_that_a_branch_begins_after_the_handler_has_returned(self):
        effects, branches = [], []

        async def handler(payload, context):
            async def body(state, current):
                await current.step.run("work", lambda: effects.append(state))
                return current.done(None) if state == 2 else state + 1

            async def branch():
                await context.step.run("slow", lambda: asyncio.sleep(0.2))
                await context.step.loop("rounds", 0, body)

            branches.append(asyncio.create_task(branch()))
            await context.step.run("quick", lambda: None)

        def script():
            self.enqueue().result(DEADLINE)
            self.assertEqual(effects, [0, 1, 2])

        self.run_with(handler, script)

    def test_a_step_after_a_wait_is_retried_although_a_replay_returns_before_that_wait(self):
        attempts, branches, begun = [], [], asyncio.Event()

        async def mail(call):
            attempts.append(call.attempt)
            begun.set()
            if call.attempt < 3:
                raise RuntimeError("down")

        async def handler(payload, context):
            async def branch():
                await context.step.sleep("pause", "300ms")
                await context.step.run("mail", mail, backoff_policy="fixed", backoff_seconds=0.3)

            branches.append(asyncio.create_task(branch()))
            await context.step.run("quick", lambda: None)
            await begun.wait()

        def script():
            self.enqueue().result(DEADLINE)
            self.assertEqual(attempts, [1, 2, 3])

        self.run_with(handler, script)

    def test_a_replay_does_not_wait_for_a_cleanup_step_of_a_finished_round(self):
        for name, expected in [("pages/0/release", None), ("pages/1/release", "pages/1/release")]:
            loop = {"name": "pages", "state": "running", "sequence": 1, "rounds": 1}
            release = {"name": name, "state": "completed", "sequence": 2, "cleanup": True}
            log = StepLog()
            log.load({"generation": "1", "steps": [loop, release]})
            log.used.add("pages")
            self.assertEqual(log.next_cleanup(), expected)

    def test_a_task_waits_for_a_loop_that_the_handler_has_just_called(self):
        effects, branches = [], []

        async def handler(payload, context):
            async def body(state, current):
                await asyncio.sleep(0.02)
                await current.step.run("work", lambda: effects.append(state))
                return current.done(None) if state == 2 else state + 1

            await asyncio.sleep(1.1)  # longer than a branch may work between two steps
            branches.append(asyncio.create_task(context.step.loop("rounds", 0, body)))

        def script():
            self.enqueue().result(DEADLINE)
            self.assertEqual(effects, [0, 1, 2])

        self.run_with(handler, script)

    def test_a_failure_lets_the_other_branches_compensate(self):
        effects = []

        async def handler(payload, context):
            step = context.step

            async def use():
                await step.run("hold", lambda: effects.append("hold"))
                try:
                    await step.sleep("z", "1h")
                finally:
                    await step.cleanup.run("release", lambda: effects.append("release"))

            await asyncio.gather(step.run("bad", lambda: throw(FailTask("no"))), use())

        def script():
            error = self.failure_of(self.enqueue("secret"))
            self.assertIn("no", str(error))
            self.assertNotIn("secret", repr(error))
            self.assertEqual(effects, ["hold", "release"])

        self.run_with(handler, script)

    def test_a_race_with_a_loop_has_one_winner_after_the_handler_has_failed(self):
        winners = []

        async def handler(payload, context):
            step, ended = context.step, []

            async def body(_, current):
                return current.done(None)

            async def rival(name, call):
                with suppress(QuorumQError):
                    await call
                ended.append(name)

            async def branch():
                with suppress(QuorumQError):
                    await step.sleep("z", "1h")
                await asyncio.gather(
                    rival("loop", step.loop("rounds", 0, body)),
                    rival("sleep", step.sleep("pause", "1h")),
                )
                winners.append(ended[0])
                await step.cleanup.run("release", lambda: None)

            await asyncio.gather(step.run("bad", lambda: throw(FailTask("no"))), branch())

        self.run_with(handler, lambda: self.failure_of(self.enqueue()))
        self.assertEqual(set(winners), {"sleep"})

    def test_a_loop_raises_if_a_cancel_overtakes_the_checkpoint_of_a_round(self):
        rounds, branches, returned = [], [], threading.Event()

        async def handler(payload, context):
            undoing, refused = asyncio.Event(), asyncio.Event()

            async def undo(step):
                with suppress(FailTask):
                    await step.run("bad", lambda: throw(FailTask("no")))
                undoing.set()
                # It waits for its turn behind "slow", and the checkpoint waits for it.
                await step.cleanup.run("undo", lambda: None)

            async def body(_, current):
                rounds.append(current.number)
                if current.number > 0:
                    return current.done(None)
                slow = current.step.run("slow", refused.wait)
                branches.append(asyncio.gather(slow, undo(current.step), return_exceptions=True))
                await undoing.wait()
                returned.set()
                return 0

            async def wait():
                with suppress(QuorumQError):
                    await context.step.wait_for("go")
                refused.set()

            await asyncio.gather(context.step.loop("rounds", 0, body), wait())

        def script():
            handle = self.enqueue()
            self.assertTrue(returned.wait(DEADLINE))
            handle.cancel()
            self.assertEqual(self.failure_of(handle).state, "canceled")

        self.run_with(handler, script)
        self.assertEqual(set(rounds), {0})

    def test_the_failed_refund_of_a_branch_is_owed(self):
        effects, down = [], {"ship"}

        def call(name):
            return lambda: throw(FailTask("down")) if name in down else effects.append(name)

        async def handler(payload, context):
            step = context.step

            async def ship():
                await step.wait_for("packed")
                await step.run("ship", call("ship"))

            async def branch(*undo):
                try:
                    await step.wait_for(f"before {undo[0]}")
                finally:
                    for name in undo:
                        await step.cleanup.run(name, call(name))

            try:
                await asyncio.gather(ship(), branch("refund"))
            finally:
                if "outer" in down:
                    await step.cleanup.wait_for("released")
                    await step.cleanup.run("unlock", call("unlock"))

        async def hook(payload, context, *_):
            await context.step.run("alert", call("alert"))

        def script():
            for state, last in (("canceled", ["refund", "alert"]), ("failed", ["alert", "refund"])):
                effects.clear()
                down.add("refund")
                self.suspended(handle := self.enqueue())
                handle.cancel() if state == "canceled" else handle.signal("packed")
                self.assertIn('"refund" has failed', str(self.failure_of(handle)))
                down.remove("refund")
                if state == "canceled":
                    self.client.tasks.retry(handle.id)
                else:
                    with self.assertRaisesRegex(QuorumQError, "a later step or a hook"):
                        self.client.tasks.retry(handle.id)
                    self.client.tasks.retry(handle.id, from_step="refund", repeat=True)
                self.assertEqual(self.failure_of(handle).state, state)
                self.assertEqual(effects, last)

            # The handler outlives the branch, and begins a step that could be a fallback.
            effects.clear()
            down.update(("refund", "outer"))
            self.suspended(handle := self.enqueue())
            handle.cancel()
            self.suspended(handle)
            handle.signal("released")
            self.assertIn('"refund" has failed', str(self.failure_of(handle)))
            down.remove("refund")
            with self.assertRaisesRegex(QuorumQError, "fromStep"):
                self.client.tasks.retry(handle.id)
            self.client.tasks.retry(handle.id, from_step="refund", repeat=True)
            self.assertEqual(self.failure_of(handle).state, "canceled")
            self.assertEqual(effects, ["unlock", "alert", "refund"])

        self.run_with(handler, script, on_cancel=hook, on_failure=hook)

    def test_no_retry_ships_what_the_failure_hook_has_refunded(self):
        effects = []

        async def handler(_, context):
            await context.step.run("charge", lambda: effects.append("charge"))
            await context.step.cleanup.run("ship", lambda: throw(FailTask("down")))

        async def refund(*_):
            effects.append("refund")

        def script():
            self.failure_of(handle := self.enqueue())
            self.assertEqual(effects, ["charge", "refund"])
            with self.assertRaisesRegex(QuorumQError, "a later step or a hook"):
                self.client.tasks.retry(handle.id)

        self.run_with(handler, script, on_failure=refund)

    def test_a_refund_follows_a_running_charge_and_nothing_ships(self):
        effects = []

        async def handler(payload, context):
            step, caught = context.step, asyncio.Event()

            async def charge():
                await caught.wait()
                await asyncio.sleep(2 * _step_execution._GRACE_SECONDS)
                effects.append("charge")

            async def buy():
                await step.run("charge", charge)
                await step.run("ship", lambda: effects.append("ship"))

            async def reserve():
                raise FailTask("sold out")

            try:
                await asyncio.gather(buy(), step.run("reserve", reserve))
            except Exception:
                caught.set()
                await step.cleanup.run("refund", lambda: effects.append("refund"))
                await step.cleanup.run("release", lambda: effects.append("release"))
                raise

        def script():
            self.assertEqual(self.failure_of(self.enqueue()).state, "failed")
            self.assertEqual(effects, ["charge", "refund", "release"])

        self.run_with(handler, script)

    def test_a_replayed_cleanup_loop_follows_the_work_that_began_in_an_earlier_round(self):
        effects = []

        async def handler(payload, context):
            step = context.step

            async def buy():
                await step.run("charge", lambda: None)
                await step.run("ship", lambda: effects.append("ship"))

            async def undo(_, current):
                return current.done(await current.step.run("undo", lambda: effects.append("undo")))

            # As a branch of `gather`, it would not have begun during the loop.
            bought = asyncio.create_task(buy())
            try:
                await step.run("reserve", lambda: None)
            except Exception:
                await step.cleanup.loop("items", 0, undo)
            await bought

        handle = self.enqueue()
        claimed = self.client.request("POST", "/tasks/claim", {"queues": [self.queue]})
        token = {"leaseToken": claimed["leaseToken"]}
        items = [
            {"op": "open"},
            {"op": "fail", "name": "reserve", "error": "no", "attempt": 1, "maxAttempts": 1},
            {"op": "confirm", "names": ["reserve"]},
            {"op": "save", "name": "charge"},
            {"op": "checkpoint", "name": "items", "cleanup": True, "rounds": 1, "result": 1},
        ]
        body = {"items": [{"taskId": handle.id, **token, **one} for one in items]}
        self.client.request("POST", "/tasks/steps", body)
        self.client.request("POST", f"/tasks/{handle.id}/abandon", token)
        self.run_with(handler, lambda: handle.result(DEADLINE))
        self.assertEqual(effects, ["ship", "undo"])

    def test_nothing_ships_between_the_rounds_of_a_compensation(self):
        effects = []

        async def handler(payload, context):
            step, undoing = context.step, asyncio.Event()

            async def buy():
                await undoing.wait()
                await step.run("ship", lambda: effects.append("ship"))

            async def undo(number, current):
                await current.step.run("undo", lambda: undoing.set() or effects.append(number))
                return current.done(None) if number == 2 else number + 1

            try:
                await asyncio.gather(buy(), step.run("reserve", lambda: throw(FailTask("no"))))
            except FailTask:
                await step.cleanup.loop("items", 0, undo)
                await step.cleanup.run("refund", lambda: effects.append("refund"))
                raise

        def script():
            self.failure_of(self.enqueue())
            self.assertEqual(effects, [0, 1, 2, "refund"])

        self.run_with(handler, script)

    def test_a_cleanup_loop_compensates_after_another_branch_has_received_an_outcome(self):
        effects = []

        async def handler(payload, context):
            step = context.step
            entered, charging, probed = asyncio.Event(), asyncio.Event(), asyncio.Event()

            async def charge():
                charging.set()
                await probed.wait()
                effects.append("charge")

            async def buy():
                await step.run("quote", entered.wait)
                await step.run("charge", charge)

            async def probe(step):
                # Each takes a request, so a refund that is not held back runs meanwhile.
                for name in "abc":
                    await step.sleep(name, "0s")
                probed.set()

            async def inner(_, current):
                refund = current.step.run("refund", lambda: effects.append("refund"))
                await asyncio.gather(refund, probe(current.step))
                return current.done(None)

            async def outer(_, current):
                entered.set()
                await charging.wait()
                return current.done(await current.step.loop("inner", 0, inner))

            # As a branch of `gather`, it would not begin its charge.
            bought = asyncio.create_task(buy())
            try:
                await step.run("reserve", lambda: throw(FailTask("no")))
            except FailTask:
                await step.cleanup.loop("outer", 0, outer)
                await bought
                raise

        def script():
            self.failure_of(self.enqueue())
            self.assertEqual(effects, ["charge", "refund"])

        self.run_with(handler, script)

    # A poll could reveal it first, and so could the delivery that follows a suspension.
    @mock.patch.multiple(
        _step_execution, _CANCEL_POLL_SECONDS=3600, _POLL_SECONDS=3600, _WORK_SECONDS=3600
    )
    def test_a_branch_compensates_if_the_report_of_an_error_reveals_a_cancel(self):
        effects = []

        async def handler(payload, context):
            step = context.step

            async def use():
                try:
                    await step.sleep("z", "1h")
                finally:
                    await step.cleanup.run("release", lambda: effects.append("release"))

            async def fail():
                await step.run("hold", lambda: None)
                # In the replay, a second error would race with the other branch's.
                if not effects:
                    await asyncio.to_thread(self.client.tasks.cancel, context.task.id)
                    raise ConnectionError

            await asyncio.gather(use(), fail())

        def script():
            self.assertEqual(
                (self.failure_of(self.enqueue()).state, effects), ("canceled", ["release"])
            )

        self.run_with(handler, script)

    @mock.patch.object(_step_execution, "_DRAIN_SECONDS", 0)
    def test_a_gathered_branch_compensates_after_slow_work_outside_steps(self):
        effects = []

        async def handler(payload, context):
            step, charged = context.step, asyncio.Event()

            async def order():
                await step.run("charge", lambda: None)
                charged.set()
                try:
                    await asyncio.sleep(10 * _step_execution._WORK_SECONDS)
                    await step.run("ship", lambda: effects.append("ship"))
                except QuorumQError:
                    await step.cleanup.run("refund", lambda: effects.append("refund"))

            async def reserve():
                await charged.wait()
                await step.run("reserve", decline)

            def decline():
                raise FailTask("no")

            await asyncio.gather(order(), reserve())

        def script():
            self.assertEqual(
                (self.failure_of(self.enqueue()).state, effects), ("failed", ["refund"])
            )

        self.run_with(handler, script)

    def test_a_branch_that_calls_a_step_after_the_failure_is_reported(self):
        finished, branches = threading.Event(), []

        async def handler(payload, context):
            async def order():
                await asyncio.to_thread(finished.wait, DEADLINE)
                await context.step.run("ship", lambda: None)

            await context.step.run("charge", lambda: None)
            branches.append(asyncio.create_task(order()))
            raise FailTask("no")

        def script():
            with self.assertLogs("quorumq.worker", "ERROR") as logs:
                handle = self.enqueue()
                self.failure_of(handle)
                finished.set()
                text = f"step.run does not run for the task {handle.id}"
                until(lambda: any(text in line for line in logs.output))

        self.run_with(handler, script)

    def test_the_wait_for_the_server_does_not_count_against_the_time_limit(self):
        send, effects = _lease.Lease._send_item, []

        async def stall(lease, operation, fields):
            if operation == "save" and fields["name"] == "charge":
                await asyncio.sleep(1.5)
            return await send(lease, operation, fields)

        async def handler(payload, context):
            await context.step.run("charge", lambda: effects.append("charge"))
            await context.step.run("ship", lambda: effects.append("ship"))
            await asyncio.sleep(DEADLINE)

        def script():
            error = self.failure_of(self.enqueue(time_limit_seconds=1, max_attempts=1))
            self.assertIn("time limit", error.task.error)
            self.assertEqual(effects, ["charge", "ship"])

        with mock.patch.object(_lease.Lease, "_send_item", stall):
            self.run_with(handler, script)

    def test_the_time_limit_of_a_step_passes_while_the_server_is_silent(self):
        send, is_aborted = _lease.Lease._send_item, asyncio.Event()

        async def stall(lease, operation, fields):
            if operation == "load":
                await is_aborted.wait()
            return await send(lease, operation, fields)

        async def hang():
            try:
                await asyncio.sleep(2 * DEADLINE)
            finally:
                is_aborted.set()

        async def handler(payload, context):
            await context.step.run("hang", hang)

        def script():
            error = self.failure_of(self.enqueue(time_limit_seconds=1, max_attempts=1))
            self.assertIn("time limit", error.task.error)

        with mock.patch.object(_lease.Lease, "_send_item", stall):
            self.run_with(handler, script)

    @mock.patch.object(_step_execution, "_DRAIN_SECONDS", 1.5)
    def test_the_wait_for_a_busy_branch_does_not_count_against_the_time_limit(self):
        effects, branches = [], []

        async def handler(payload, context):
            branches.append(asyncio.create_task(asyncio.sleep(DEADLINE)))
            await context.step.wait_for("go")

        async def on_cancel(payload, context):
            effects.append("hook")

        def script():
            handle = self.enqueue(time_limit_seconds=1)
            self.suspended(handle)
            with self.assertNoLogs("quorumq.worker", "WARNING"):
                handle.cancel()
                self.assertEqual((self.failure_of(handle).state, effects), ("canceled", ["hook"]))

        self.run_with(handler, script, on_cancel=on_cancel)

    @mock.patch.object(_step_execution, "_DRAIN_SECONDS", 0)
    def test_an_error_outside_steps_does_not_repeat_a_slow_step(self):
        effects = []

        async def handler(payload, context):
            begun = asyncio.Event()

            async def charge():
                effects.append("charge")
                begun.set()
                await asyncio.sleep(3 * _step_execution._INSPECTION_SECONDS)

            async def query():
                if context.task.attempts == 1 and not effects:
                    await begun.wait()
                    raise ConnectionResetError

            await asyncio.gather(query(), context.step.run("charge", charge))

        self.run_with(handler, lambda: self.enqueue(**AT_ONCE).result(DEADLINE))
        self.assertEqual(effects, ["charge"])

    def test_an_error_that_cuts_a_cleanup_short_fails_the_task_until_a_retry(self):
        effects, flaws = [], []

        async def handler(payload, context):
            async def body(_, current):
                return "x" * 2**21 if "state" in flaws else current.done(None)

            await context.step.run("charge", lambda: effects.append("charge"))
            try:
                await context.step.wait_for("go")
            except QuorumQError as error:
                await context.step.cleanup.loop("undo", 0, body)
                if "error" in flaws:
                    raise ConnectionResetError  # noqa: B904
                await context.step.cleanup.run("refund", lambda: effects.append("refund"))
                raise ValueError("the order has failed") from error

        def script():
            for flaw in ("state", "error"):
                effects[:], flaws[:] = [], [flaw]
                handle = self.enqueue()
                self.suspended(handle)
                handle.cancel()
                self.assertIn("the cleanup may be incomplete", str(self.failure_of(handle)))
                flaws.clear()
                self.client.tasks.retry(handle.id)
                self.assertEqual(self.failure_of(handle).state, "canceled")
                self.assertEqual(effects, ["charge", "refund"])

        self.run_with(handler, script)

    def test_a_cancel_that_arrives_after_a_temporary_error_gets_its_compensation(self):
        effects = []

        async def handler(payload, context):
            await context.step.run("charge", lambda: effects.append("charge"))
            if "query" not in effects:
                effects.append("query")
                self.client.tasks.cancel(context.task.id)
                raise ConnectionResetError
            try:
                await context.step.run("ship", lambda: effects.append("ship"))
            except QuorumQError:
                await context.step.cleanup.run("refund", lambda: effects.append("refund"))
                raise

        def script():
            handle = self.enqueue(backoff_policy="fixed", backoff_seconds="10m")
            self.assertEqual(self.failure_of(handle).state, "canceled")

        self.run_with(handler, script)
        self.assertEqual(effects, ["charge", "query", "refund"])

    def test_a_failure_without_a_compensation_keeps_the_children(self):
        async def handler(payload, context):
            child = context.step.invoke(new_queue(), 1, name="child")
            await asyncio.gather(child, context.step.run("bad", lambda: throw(FailTask("no"))))

        def script():
            handle = self.enqueue()
            self.failure_of(handle)
            child = self.client.tasks.get_step(handle.id, "child")
            self.assertEqual(child.state, "unfinished")
            self.assertEqual(self.client.tasks.get(child.child_id).state, "ready")

        self.run_with(handler, script)

    def test_a_handler_that_returns_completes_after_the_work_of_its_branches(self):
        effects, branches = [], []

        async def handler(payload, context):
            step = context.step

            async def notify():
                try:
                    await step.run(
                        "mail",
                        lambda: effects.append("mail") or throw(OSError("down")),
                        max_attempts=2,
                        **AT_ONCE,
                    )
                except OSError:
                    await step.run("alert", lambda: effects.append("alert"))

            branches.extend(map(asyncio.create_task, [notify(), step.wait_for("never")]))
            return "done"

        def script():
            self.assertEqual(self.enqueue().result(DEADLINE), "done")
            self.assertEqual(effects, ["mail", "mail", "alert"])

        self.run_with(handler, script)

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

            async def add(total, round):
                total += await round.step.run("add", lambda: doubled[round.number])
                return round.done(total) if round.number == 19 else total

            children = (step.invoke(self.queue, i, name=f"child {i}") for i in range(20))
            go, names, *doubled = await asyncio.gather(step.wait_for("go"), chain(), *children)
            return [go.payload, names, await step.loop("sum", 0, add)]

        def script():
            handle = self.enqueue("parent")
            self.suspended(handle)
            self.assertEqual(calls, ["a", "b", "c"])
            handle.signal("go", 1)
            self.assertEqual(handle.result(DEADLINE), [1, ["a", "b", "c"], 380])
            self.assertEqual((len(calls), len(self.stored())), (3, 21))

        # The lambda hides that the handler is a coroutine function.
        self.run_with(lambda payload, context: handler(payload, context), script)

    def test_a_branch_that_has_won_after_other_work_also_wins_when_the_loser_has_ended(self):
        winners = []

        async def handler(payload, context):
            step = context.step

            async def work():
                await step.run("work", lambda: None)
                await asyncio.sleep(0.02)

            async def wait(_, round):
                await round.step.wait_for("go")
                return round.done()

            first, second = asyncio.create_task(work()), asyncio.create_task(step.wait_for("late"))
            done, _ = await asyncio.wait([first, second], return_when=asyncio.FIRST_COMPLETED)
            winners.append(done == {first})
            await (step.loop("next", 0, wait) if payload == "loop" else step.wait_for("go"))
            await step.sleep("replay", "10ms")

        def script():
            for payload in ("step", "loop"):
                handle = self.enqueue(payload)
                until(lambda handle=handle: any(name.endswith("go") for name in self.names(handle)))
                self.suspended(handle)
                handle.signal("late")
                handle.signal("go")
                handle.result(DEADLINE)
            self.assertEqual(set(winners), {True})

        self.run_with(handler, script)

    def test_a_parent_that_only_collects_children_asks_for_coalescing(self):
        send, suspensions, unworked = _lease.Lease._send_item, [], new_queue()

        async def record(lease, operation, fields):
            if operation == "suspend":
                suspensions.append((len(fields["names"]), fields["coalesce"], fields["tentative"]))
            return await send(lease, operation, fields)

        async def handler(payload, context):
            calls = (context.step.invoke(unworked, i, name=str(i)) for i in range(9))
            await asyncio.gather(*calls, return_exceptions=True)

        def script():
            self.suspended(handle := self.enqueue(), "child")
            self.client.tasks.cancel(self.client.tasks.get_step(handle.id, "0").child_id)
            until(lambda: len(suspensions) == 2)
            self.assertEqual(suspensions, [(9, False, False), (8, True, False)])

        with mock.patch.object(_lease.Lease, "_send_item", record):
            self.run_with(handler, script)

    @mock.patch.object(_step_execution, "_LEAD_SECONDS", 0)
    def test_a_race_has_the_same_winner_if_a_replay_needs_longer_to_reach_it(self):
        winners = []

        async def handler(payload, context):
            async def pay():
                await asyncio.sleep(1 if winners else 0)
                await context.step.run("pay", lambda: None)

            calls = {"pay": pay(), "late": context.step.wait_for("late")}
            tasks = [asyncio.create_task(call, name=name) for name, call in calls.items()]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            winners.extend(one.get_name() for one in done)
            await asyncio.gather(*tasks)

        def script():
            self.suspended(handle := self.enqueue())
            handle.signal("late")
            handle.result(DEADLINE)
            self.assertEqual(winners, ["pay", "pay"])

        self.run_with(handler, script)

    def test_a_result_that_cannot_be_stored_does_not_cut_off_a_compensation(self):
        async def handler(payload, context):
            step, failed = context.step, asyncio.Event()

            async def ship():
                await failed.wait()
                return object()

            try:
                await asyncio.gather(
                    step.run("ship", ship), step.run("book", lambda: throw(FailTask("sold out")))
                )
            except FailTask:
                failed.set()
                await step.cleanup.run("unship", lambda: None)
                return await step.cleanup.run("refund", lambda: "refunded")

        self.run_with(
            handler, lambda: self.assertEqual(self.enqueue().result(DEADLINE), "refunded")
        )

    def test_a_race_has_the_same_winner_in_every_execution(self):
        winners, starts = [], []

        async def handler(payload, context):
            step = context.step
            calls = {name: step.wait_for(name) for name in ("a", "b")}
            if payload == "busy":
                calls["run"] = step.run("run", lambda: starts.append(1) or asyncio.Event().wait())
            tasks = [asyncio.create_task(call, name=name) for name, call in calls.items()]
            done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for one in pending:
                one.cancel()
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
                until(lambda handle=handle: handle.get().step == "end")
                handle.signal(second)
                handle.signal("end")
                handle.result(DEADLINE)
                self.assertEqual((winners, handle.get().unread_signals), ([[first]] * 2, 1))
            self.assertEqual(starts, [1])

        self.run_with(handler, script)

    def test_a_refund_follows_a_charge_that_a_failure_has_canceled(self):
        trail = []

        async def handler(payload, context):
            step, has_begun = context.step, asyncio.Event()

            async def charge():
                has_begun.set()
                await asyncio.sleep(0.3)
                trail.append("charge")

            async def refuse():
                await has_begun.wait()
                raise FailTask("no stock")

            reserve = refuse() if "own" in payload else step.run("reserve", refuse)
            try:
                if payload == "wait":
                    first, second = map(asyncio.create_task, (reserve, step.run("charge", charge)))
                    try:
                        await first
                    finally:
                        second.cancel()
                async with asyncio.TaskGroup() as group:
                    group.create_task(reserve)
                    if "block" in payload:
                        await step.run("charge", charge)
                    else:
                        group.create_task(step.run("charge", charge))
            except* FailTask:
                await step.cleanup.run("refund", lambda: trail.append("refund"))

        def script():
            for form in ["task", "block", "own task", "own block", "wait"]:
                trail.clear()
                handle = self.enqueue(form, max_attempts=1)
                handle.result(DEADLINE)
                self.assertEqual(trail, ["charge", "refund"], form)
                stored = self.client.tasks.get_step(handle.id, "charge")
                self.assertEqual(stored.state, "completed", form)

        self.run_with(handler, script)

    def test_a_task_group_fails_its_task_with_the_exception_in_it(self):
        async def fail(error):
            raise error

        async def in_group(*errors):
            async with asyncio.TaskGroup() as group:
                for error in errors:
                    group.create_task(fail(error))

        async def handler(payload, context):
            if payload == "final":
                await in_group(FailTask("card declined"))
            elif payload == "several":
                await in_group(ConnectionError("gateway down"), KeyError("sku"))
            error = ConnectionError("gateway down") if payload == "step" else FailTask("declined")
            async with asyncio.TaskGroup() as group:
                group.create_task(context.step.run("charge", lambda: in_group(error)))

        def script():
            for form in ["final", "final step"]:
                final = self.enqueue(form, max_attempts=3, backoff_seconds=3600)
                self.failure_of(final)
                self.assertRegex(final.get().error, "declined$")
            for form in ["several", "step"]:
                handle = self.enqueue(form, max_attempts=1)
                exception = self.failure_of(handle).exception
                self.assertEqual(handle.get().error, "ConnectionError: gateway down", form)
                self.assertEqual(exception.type, "ConnectionError", form)
                self.assertEqual("KeyError" in exception.stack, form == "several")

        self.run_with(handler, script)

    def test_a_refund_after_a_cancel_follows_a_charge_however_long_that_has_run(self):
        trail, executions = [], []

        async def handler(payload, context):
            step, was_refused = context.step, asyncio.Event()

            async def charge():
                executions.append(step._calls.execution)
                await was_refused.wait()
                await asyncio.sleep(0.3)
                trail.append("charge")

            try:
                await asyncio.gather(step.run("charge", charge), step.wait_for("never"))
            except QuorumQError:
                was_refused.set()
                await step.cleanup.run("refund", lambda: trail.append("refund"))

        def script():
            handle = self.enqueue("order")
            until(lambda: executions)
            for call in list(executions[0]._calls):
                call.busy_since -= 3600
            handle.cancel()
            self.assertEqual(self.failure_of(handle).state, "canceled")
            self.assertEqual(trail, ["charge", "refund"])

        self.run_with(handler, script)

    def test_no_branch_of_a_failed_gather_or_group_works_after_the_refund(self):
        trails, begun, children = {}, set(), new_queue()

        async def payment(payload, context):
            try:
                await context.step.run("begin", lambda: begun.add(payload))
                await context.step.wait_for("never")
            except QuorumQError:
                await context.step.cleanup.sleep("grace", "200ms")
                await context.step.cleanup.run("void", lambda: trails[payload].append("void"))

        async def in_group(*calls):
            async with asyncio.TaskGroup() as group:
                for call in calls:
                    group.create_task(call)

        async def handler(payload, context):
            step, (form, combinator) = context.step, payload.split("/")
            trail, caught = trails.setdefault(payload, []), asyncio.Event()

            def charge(call):
                if form == "attempt" and call.attempt == 1:
                    raise RetryTask("down", delay_seconds="1s")
                trail.append("charge")

            async def buy():
                if form.startswith("later"):
                    await step.wait_for("refunded")
                elif form == "next step":
                    await step.run("quote", caught.wait)
                if form.endswith("child"):
                    await step.invoke(children, payload)
                await step.run("charge", charge)

            async def reserve():
                if form == "child":
                    await step.wait_for("begun")
                await step.run("reserve", lambda: throw(FailTask("no")))

            async def order():
                try:
                    if combinator == "group":
                        await in_group(buy(), reserve())
                    elif combinator == "nested":
                        await asyncio.gather(asyncio.gather(buy()), reserve())
                    else:
                        await asyncio.gather(buy(), reserve())
                except Exception:
                    asyncio.get_running_loop().call_soon(caught.set)
                    await step.cleanup.run("refund", lambda: trail.append("refund"))

            async def other_order():
                await step.wait_for("other", signal="paid")
                await step.sleep("pause", "1500ms")
                await step.run("ship", lambda: trail.append("other"))

            await asyncio.gather(order(), other_order())

        def script():
            forms = ["attempt", "later step", "later child", "child"]
            names = [f"{form}/{one}" for form in forms for one in ["gather", "nested", "group"]]
            handles = {name: self.enqueue(name) for name in [*names, "next step/gather"]}
            until(lambda: len(begun) == 3)
            for name, handle in handles.items():
                handle.signal("begun")
                until(lambda name=name: "refund" in trails.get(name, ()))
                handle.signal("refunded")
                handle.signal("paid")
            for name, handle in handles.items():
                handle.result(DEADLINE)
                voided = ["void"] if name.startswith("child") else []
                self.assertEqual(trails[name], [*voided, "refund", "other"], name)

        self.run_with(handler, script, others=[task(children)(payment)])

    def test_a_refused_child_that_has_won_a_race_wins_it_in_a_replay(self):
        winners, refunding, decided = [], asyncio.Event(), asyncio.Event()

        async def handler(payload, context):
            step = context.step

            async def pay():
                await refunding.wait()
                await asyncio.sleep(0.1)  # Work outside steps, which a replay must wait for.
                await step.invoke(new_queue(), {}, name="pay")

            async def buy():
                limit = asyncio.ensure_future(step.wait_for("limit"))
                branch = asyncio.ensure_future(pay())
                await asyncio.wait([limit, branch], return_when=asyncio.FIRST_COMPLETED)
                winners.append(branch.exception().code if branch.done() else "limit")
                decided.set()

            async def refund():
                refunding.set()
                await decided.wait()

            try:
                await asyncio.gather(buy(), step.run("reserve", lambda: throw(FailTask("no"))))
            except FailTask:
                await step.cleanup.run("refund", refund)
            await step.wait_for("end")

        def script():
            handle = self.enqueue()
            until(lambda: winners and handle.get().state == "waiting")
            handle.signal("limit")
            handle.signal("end")
            handle.result(DEADLINE)

        self.run_with(handler, script)
        self.assertEqual(winners, ["canceled", "canceled"])

    def test_an_abandoned_step_is_not_repeated_after_a_crash_and_a_cancel(self):
        trail = []

        async def handler(payload, context):
            step, refunded = context.step, asyncio.Event()

            async def buy():
                await refunded.wait()
                await step.run("charge", lambda: trail.append("charge"))

            try:
                await asyncio.gather(buy(), step.run("reserve", lambda: None))
            except Exception:
                await step.cleanup.run("refund", lambda: refunded.set() or trail.append("refund"))
                raise

        handle = self.enqueue()
        failed = {"op": "fail", "name": "reserve", "error": "no stock", "maxAttempts": 1}
        self.abandon_with(handle, failed)
        handle.cancel()
        self.run_with(handler, lambda: self.failure_of(handle))
        self.assertEqual(trail, ["refund"])

    def test_an_abandoned_loop_begins_no_round_in_a_replay_of_the_refund(self):
        self.replay_refund_beside_loop(lambda handle: None)

    def test_an_abandoned_loop_begins_no_round_in_a_replay_after_a_cancel(self):
        self.replay_refund_beside_loop(lambda handle: handle.cancel())

    def replay_refund_beside_loop(self, act):
        trail, ended = [], ("completed", "canceled")

        async def handler(payload, context):
            step = context.step

            async def pay(state, current):
                await current.step.run("charge", lambda: trail.append("charge"))
                return current.done(None)

            async def reserve():
                await step.run("check", lambda: None)
                await asyncio.sleep(0.1)
                await step.run("reserve", lambda: None)

            with suppress(Exception):
                await asyncio.gather(step.loop("items", 0, pay), reserve())
            await step.cleanup.run("refund", lambda: trail.append("refund"))

        handle = self.enqueue()
        self.abandon_with(
            handle,
            {"op": "save", "name": "check"},
            {"op": "fail", "name": "reserve", "error": "no", "maxAttempts": 1, "leadMs": 100},
            {"op": "save", "name": "refund", "cleanup": True},
            {"op": "checkpoint", "name": "items", "rounds": 1, "result": 1},
        )
        act(handle)
        self.run_with(handler, lambda: until(lambda: handle.get().state in ended))
        self.assertEqual(trail, [])

    def test_a_slow_replay_of_gather_raises_the_same_error(self):
        async def handler(payload, context):
            async def charge():
                await asyncio.sleep(1.3)  # Longer than a replay waits for other calls.
                await context.step.run("charge", lambda: None)

            try:
                await asyncio.gather(charge(), context.step.run("reserve", lambda: None))
            except Exception as error:
                return str(error)

        handle, failed = self.enqueue(), {"op": "fail", "maxAttempts": 1, "leadMs": 1}
        self.abandon_with(handle, *({**failed, "name": n, "error": n} for n in ["charge", "reserve"]))
        self.run_with(handler, lambda: self.assertIn("charge", handle.result(DEADLINE)))

    def test_a_refund_waits_for_a_slow_replay_to_reach_a_stored_child(self):
        states, children = [], new_queue()

        async def handler(payload, context):
            step = context.step

            async def pay():
                await asyncio.sleep(0.3)
                await step.invoke(children, 1, name="pay")

            def refund():
                stored = self.client.request("GET", f"/tasks/{context.task.id}/steps/pay")
                states.append(stored["state"])

            with suppress(Exception):
                await asyncio.gather(pay(), step.run("reserve", lambda: None))
            await step.cleanup.run("refund", refund)

        handle = self.enqueue()
        failed = {"op": "fail", "name": "reserve", "error": "no stock", "maxAttempts": 1}
        child = {"op": "invoke", "name": "pay", "task": {"queue": children, "payload": 1}}
        self.abandon_with(handle, failed, child)
        self.run_with(handler, lambda: handle.result(DEADLINE))
        self.assertEqual(states, ["failed"])

    def paying_in_a_group(self, trail, has_begun):
        async def handler(payload, context):
            step = context.step

            async def charge():
                has_begun.set()
                while payload == "cancel" and context.abort_reason is None:
                    await asyncio.sleep(0.01)
                await asyncio.sleep(0.3)
                trail.append("charge")

            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(step.run("charge", charge))
                    if payload == "cancel":
                        group.create_task(step.wait_for("approval"))
                    else:
                        group.create_task(step.run("reserve", lambda: None))
            except Exception:
                refund = step.run if payload == "plain" else step.cleanup.run
                await refund("refund", lambda: trail.append("refund"))
                if payload != "cancel":
                    await step.wait_for("end")

        return handler

    def test_a_task_group_lets_its_charge_finish_after_a_cancel(self):
        trail, has_begun = [], threading.Event()

        def script():
            handle = self.enqueue("cancel")
            has_begun.wait(DEADLINE)
            handle.cancel()
            self.assertEqual(self.failure_of(handle).state, "canceled")
            self.assertEqual(trail, ["charge", "refund"])

        self.run_with(self.paying_in_a_group(trail, has_begun), script)

    def test_a_task_group_repeats_an_interrupted_charge_only_before_its_refund(self):
        failed = {"op": "fail", "name": "reserve", "error": "no stock", "maxAttempts": 1}
        due = {"op": "fail", "name": "charge", "error": "timeout", "delaySeconds": 0}
        refund = {"op": "save", "name": "refund"}
        for form, items, expected in [
            ("cleanup", [failed], ["charge", "refund"]),
            ("cleanup", [due, failed, {**refund, "cleanup": True}], []),
            ("plain", [failed, refund], []),
        ]:
            self.queue, trail = new_queue(), []
            handle = self.enqueue(form)
            handle.signal("end")
            self.abandon_with(handle, *items)
            handler = self.paying_in_a_group(trail, threading.Event())
            self.run_with(handler, lambda handle=handle: handle.result(DEADLINE))
            self.assertEqual(trail, expected, form)

    def test_a_suspension_is_neither_an_outcome_nor_a_cancel_and_releases_locks(self):
        trail, permit = [], asyncio.Semaphore(1)

        async def in_group(*calls):
            async with asyncio.TaskGroup() as group:
                for call in calls:
                    group.create_task(call)

        combinators = {
            "gather": lambda *calls: asyncio.gather(*calls, return_exceptions=True),
            "wait": lambda *calls: asyncio.wait(map(asyncio.create_task, calls)),
            "group": in_group,
        }

        async def handler(payload, context):
            async def wait(name):
                try:
                    await context.step.wait_for(name)
                except (Exception, asyncio.CancelledError) as error:
                    trail.append(error)
                finally:
                    await context.step.cleanup.run(f"after {name}", lambda: trail.append(name))

            async with permit:
                await combinators[payload](wait("a"), wait("b"))
            trail.append("end")

        def script():
            handles = [self.enqueue(one, max_attempts=1) for one in combinators]
            for handle in handles:
                self.suspended(handle)
            for handle in handles:
                handle.signal("a")
                until(lambda handle=handle: handle.get().step == "b")
                handle.signal("b")
                handle.result(DEADLINE)
            self.assertEqual(trail, ["a", "b", "end"] * len(handles))

        with mock.patch.object(_lease.Lease, "park", side_effect=AssertionError):
            self.run_with(handler, script)

    def test_a_cancel_lets_a_running_function_finish_unless_it_takes_long(self):
        trail = []

        async def handler(payload, context):
            async def ship():
                trail.append("ship")
                while payload == "endless" or not context.abort_reason:
                    await asyncio.sleep(0.01)
                await asyncio.sleep(0)
                return "shipped"

            try:
                return await context.step.run("ship", ship)
            except Exception:
                await context.step.cleanup.run("refund", lambda: trail.append("refund"))
                raise

        def canceled(payload):
            trail.clear()
            handle = self.enqueue(payload)
            until(lambda: trail)
            handle.cancel()
            return handle

        def script():
            self.assertEqual((canceled("short").result(DEADLINE), trail), ("shipped", ["ship"]))
            with mock.patch.object(_step_calls, "_CANCEL_GRACE_SECONDS", 0.05):
                endless = canceled("endless")
                self.assertEqual(self.failure_of(endless).state, "canceled")
            log = self.client.request("GET", f"/tasks/{endless.id}/log")
            self.assertIn("may still take effect", str(log))
            self.assertEqual(trail, ["ship", "refund"])

        self.run_with(handler, script)

    def test_a_branch_that_works_outside_steps_gets_to_its_next_step(self):
        asked, suspended = [], threading.Event()

        async def handler(payload, context):
            async def ask():
                await asyncio.to_thread(suspended.wait, DEADLINE)
                await context.step.run("ask", lambda: asked.append(1))

            await asyncio.gather(context.step.wait_for("approved"), ask())

        def script():
            self.suspended(handle := self.enqueue(max_attempts=1))
            suspended.set()
            until(lambda: asked)
            handle.signal("approved")
            handle.result(DEADLINE)
            self.assertEqual(asked, [1])

        self.run_with(handler, script)

    def test_a_branch_that_never_ends_does_not_hold_the_slot(self):
        ended = []

        async def handler(payload, context):
            ticker = asyncio.create_task(asyncio.sleep(DEADLINE))
            try:
                await context.step.wait_for("go")
            finally:
                ended.append(ticker.cancel())

        def script():
            self.suspended(handle := self.enqueue())
            handle.signal("go")
            handle.result(DEADLINE)
            until(lambda: len(ended) == 2)

        self.run_with(handler, script)

    def test_a_cleanup_step_that_outlasts_a_canceled_round_is_stored(self):
        async def handler(payload, context):
            began, ended, branches = asyncio.Event(), asyncio.Event(), []

            async def undo():
                began.set()
                await ended.wait()

            async def body(_, current):
                with suppress(QuorumQError):
                    await current.step.wait_for("never")
                branches.append(asyncio.ensure_future(current.step.cleanup.run("undo", undo)))
                await began.wait()
                return current.done(None)

            await context.step.loop("rounds", 0, body)
            ended.set()
            await asyncio.wait(branches)

        def script():
            self.suspended(handle)
            handle.cancel()
            self.failure_of(handle)

        handle = self.enqueue()
        self.run_with(handler, script)
        states = {one.name: one.state for one in self.client.tasks.steps(handle.id).steps}
        self.assertEqual(states["rounds/0/undo"], "completed")

    @mock.patch.object(_step_execution, "_STEPS_MAX", 2)
    def test_a_step_beyond_the_limit_fails_the_task_before_its_work(self):
        calls = []

        async def handler(payload, context):
            await asyncio.gather(*(context.step.run(n, lambda n=n: calls.append(n)) for n in "abc"))

        def script():
            self.assertIn("at most 2 steps", self.failure_of(self.enqueue()).task.error)
            self.assertEqual(calls, [])

        self.run_with(handler, script)

    def test_a_timeout_of_asyncio_around_a_step_is_refused(self):
        async def in_timeout(call):
            async with asyncio.timeout(DEADLINE):
                await asyncio.gather(call)

        async def in_wait(call):
            await asyncio.wait([waiting := asyncio.create_task(call)], timeout=DEADLINE)
            waiting.result()

        forms = {
            "wait_for": lambda call: asyncio.wait_for(call, DEADLINE),
            "wait": in_wait,
            "timeout": in_timeout,
        }

        async def handler(payload, context):
            if payload == "inside":
                return await context.step.run("a", lambda: asyncio.wait_for(asyncio.sleep(0), 60))
            await forms[payload](context.step.wait_for("go"))

        def script():
            self.enqueue("inside").result(DEADLINE)
            for form in forms:
                self.assertIn("pass `timeout`", self.failure_of(self.enqueue(form)).task.error)

        self.run_with(handler, script)

    def test_a_time_limit_and_a_cancel_end_the_function_and_every_branch_cleans_up(self):
        trail = []

        async def on_cancel(payload, context):
            await context.step.run("hook", lambda: trail.append("hook"))

        async def hang():
            try:
                trail.append("started")
                await asyncio.sleep(DEADLINE)
            finally:
                trail.append("ended")

        async def handler(payload, context):
            step = context.step

            async def branch():
                try:
                    await step.run("work", hang)
                finally:
                    await step.cleanup.sleep("pause", "10ms")
                    await step.cleanup.run("undo", lambda: trail.append("undo"))

            if payload == "no steps":
                await hang()
            with suppress(TimeoutError):
                await step.run("slow", hang, time_limit_seconds="10ms", max_attempts=1)
            await asyncio.gather(step.sleep("day", "1d"), branch())

        def script():
            for payload, before, after in [
                ("steps", ["started", "ended", "started"], ["ended", "undo", "hook"]),
                ("no steps", ["started"], ["ended", "hook"]),
            ]:
                trail.clear()
                handle = self.enqueue(payload)
                until(lambda before=before: trail == before)
                handle.cancel()
                self.assertEqual(
                    (self.failure_of(handle).state, trail), ("canceled", before + after)
                )

        self.run_with(handler, script, on_cancel=on_cancel)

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
                    client.tasks.retry(handle.id, from_step="a", compensated=True),
                ):
                    with self.assertRaisesRegex(QuorumQError, "not_found"):
                        await call

        asyncio.run(main())


class RestoredErrorTest(unittest.TestCase):
    def restored(self, error):
        stored = json.dumps(error_data_of(error), allow_nan=False, ensure_ascii=False).encode()
        self.assertLess(len(stored), 32 * 1024)
        return restore_error(json.loads(stored))

    def test_an_exception_keeps_its_class_message_and_attributes(self):
        class Local(KeyError):
            pass

        for error, attribute in [
            (FileNotFoundError(2, "No such file", "a.txt"), "errno"),
            (subprocess.CalledProcessError(3, ["ls"]), "returncode"),
            (json.JSONDecodeError("bad", "{", 1), "pos"),
            (QuorumQError("not_found", "gone"), "code"),
            (Local("key"), "args"),
        ]:
            error.__cause__ = ValueError("cause")
            copy = self.restored(error)
            self.assertEqual((type(copy), str(copy)), (type(error), str(error)))
            self.assertEqual(getattr(copy, attribute), getattr(error, attribute))
            self.assertEqual(repr(copy.__cause__), "ValueError('cause')")

    def test_a_class_that_each_execution_defines_is_that_of_the_caller(self):
        def execution():
            class Local(Exception):
                pass

            return lambda: type(self.restored(Local())) is Local

        self.assertEqual([check() for check in [execution(), execution()]], [True, True])

    def test_an_http_error_keeps_its_status_but_no_credentials(self):
        request = httpx.Request("GET", "http://u:hunter2@a/b?k=hunter2", headers={"Authorization": "hunter2"})
        error = httpx.HTTPStatusError("no", request=request, response=httpx.Response(404))
        error.details = {"password": "hunter2", "body": "\x00" * 100_000, "ratio": float("nan")}
        self.assertNotIn("hunter2", json.dumps(error_data_of(error)))
        copy = self.restored(error)
        self.assertEqual((type(copy), copy.response.status_code), (httpx.HTTPStatusError, 404))
        self.assertEqual((copy.request.method, copy.request.url), ("GET", "http://a/b"))

    def test_an_http_error_keeps_its_headers_and_body_but_no_credentials(self):
        def restored(**given):
            response = httpx.Response(429, **given)
            error = httpx.HTTPStatusError("no", request=None, response=response)
            self.assertNotIn("hunter2", json.dumps(error_data_of(error)))
            return self.restored(error).response

        headers = {"Retry-After": "5", "Set-Cookie": "hunter2"}
        response = restored(headers=headers, json={"reason": "busy", "api_key": "hunter2"})
        self.assertEqual((response.json(), response.is_error), ({"reason": "busy"}, True))
        self.assertEqual((response.headers["Retry-After"], response.headers.get("A")), ("5", None))
        self.assertEqual(restored(text="é" * 100_000).text, "é" * 4096)
        self.assertEqual(restored(json={"code": 7, "trace": "x" * 9000}).json(), {"code": 7})
        self.assertEqual(restored(text="a=b&client_secret=hunter2").text, "")
        restored(headers={"Location": "/?code=hunter2"}, text='\ufeff{"password": "hunter2"}')
        self.assertEqual(restored(stream=httpx.ByteStream(b"unread")).content, b"")

    def test_an_error_of_urllib_can_be_read(self):
        def restored(body, before=lambda error: None):
            ours, theirs = socket.socketpair()
            with ours, theirs:
                theirs.sendall(b"HTTP/1.1 429 Busy\r\nRetry-After: 5\r\nSet-Cookie: hunter2\r\n\r\n" + body)
                response = http.client.HTTPResponse(ours)
                response.begin()
                url = "http://a/b?k=hunter2"
                with urllib.error.HTTPError(url, 429, "Busy", response.headers, response) as error:
                    before(error)
                    data = json.dumps(error_data_of(error))
                    self.assertNotIn("hunter2", data)
                    return restore_error(json.loads(data))

        with restored(b'{"reason": "busy", "api_key": "hunter2"' + b" " * 9000 + b"}") as copy:
            self.assertEqual((copy.code, copy.url, copy.headers["Retry-After"]), (429, "http://a/b", "5"))
            self.assertEqual(json.load(copy), {"reason": "busy"})
            self.assertEqual((copy.getheader("retry-after"), copy.headers.get_content_charset()), ("5", None))
        with restored(b"a", lambda error: error.read(1)) as stalled:
            self.assertEqual((stalled.read(), stalled.headers["Retry-After"]), (b"", "5"))

    def test_an_error_like_that_of_aiohttp_keeps_its_headers_and_its_request(self):
        error = RuntimeError("no")
        error.headers = MappingProxyType({"Retry-After": "5", "Set-Cookie": "hunter2"})
        error.request_info = namedtuple("RequestInfo", "url method")(httpx.URL("http://a/b?k=hunter2"), "GET")
        self.assertNotIn("hunter2", json.dumps(error_data_of(error)))
        copy = self.restored(error)
        self.assertEqual((copy.headers["Retry-After"], copy.request_info.url), ("5", "http://a/b"))

    def test_only_loaded_subclasses_of_exception_are_restored(self):
        classes = ["this:Error", "subprocess:Popen", "builtins:SystemExit", "builtins:LookupError"]
        copy = restore_error({"classes": classes, "message": "a", "args": ["a"]})
        self.assertEqual(repr(copy), "LookupError('a')")
        self.assertNotIn("this", sys.modules)

    def test_an_exception_whose_text_needs_more_than_was_stored_keeps_it(self):
        error = UnicodeDecodeError("utf-8", b"\xff" * 100_000, 0, 1, "invalid start byte")
        self.assertIsInstance(copy := self.restored(error), UnicodeDecodeError)
        self.assertEqual(str(copy), str(error))
