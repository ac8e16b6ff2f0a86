import asyncio
import decimal
from contextlib import contextmanager
from contextvars import ContextVar

from support import DEADLINE, Case, new_queue, until

from quorumq import (AsyncClient, BulkError, Client, FailTask, Middleware, PostponeTask, QuorumQError, TaskFailedError, task,)

request = ContextVar("request", default=None)


class Requests(Middleware):
    """Carries `request` to the handler, and swallows errors, which must have no effect."""

    def __init__(self):
        self.creates, self.outcomes = [], []

    @contextmanager
    def enqueue(self, call):
        call.attributes["request"] = request.get()
        try:
            yield
        except QuorumQError as error:
            self.creates.append(error.code)
        else:
            self.creates.append(call.source)

    @contextmanager
    def execute(self, context):
        request.set(context.task.attributes["request"])
        try:
            yield
        except BaseException as error:
            self.outcomes.append(type(error).__name__)
        else:
            self.outcomes.append(None)


class MiddlewareTest(Case):
    def setUp(self):
        super().setUp()
        self.requests = Requests()
        self.addCleanup(request.reset, request.set(None))

    def work(self, *tasks, outer=(), **options):
        client = Client(timeout_seconds=DEADLINE, middleware=[*outer, self.requests])
        self.addCleanup(client.close)
        worker = client.create_worker(tasks=tasks, **options)
        worker.start()
        self.addCleanup(worker.stop, 0)
        return client

    def test_context_travels_with_every_kind_of_task(self):
        @task(new_queue())
        def child(payload, context):
            return [request.get(), context.task.attributes.get("own")]

        @task(self.queue)
        def parent(payload, context):
            return context.step.invoke(child, 1, attributes={"own": 1})

        client, one = self.work(parent, child), child.with_(1, attributes={"own": 1})
        request.set("r-1")
        batch = client.batches.create(on_success=one)
        handles = [client.tasks.enqueue(parent, 1), *client.tasks.enqueue_many([one])]
        handles += batch.add([one])
        batch.close()
        handles.append(client.workflows.create({"only": one}).tasks["only"])
        client.schedules.set(self.queue, one, cron="0 0 1 1 *")
        handles.append(client.tasks.handle(child, client.schedules.run(self.queue).task_id))
        handles.append(client.tasks.handle(child, batch.wait(DEADLINE).on_success_task_id))
        self.assertEqual([h.result(DEADLINE) for h in handles], [["r-1", 1]] * len(handles))
        self.assertEqual(set(self.requests.outcomes), {None})
        self.assertEqual(one.fields["attributes"], {"own": 1})
        sources = {"enqueue", "child", "workflow", "batch", "schedule"}
        self.assertEqual(set(self.requests.creates), sources)

        self.requests.creates.clear()
        self.assertRaises(BulkError, client.tasks.enqueue_many, [one, child.with_(1, priority=99)])
        self.assertCountEqual(self.requests.creates, ["enqueue", "invalid_argument"])

    def test_it_sees_the_error_of_a_step_that_is_retried(self):
        @task(self.queue, backoff_policy="fixed", backoff_seconds="1h")
        def flaky(payload, context):
            context.step.run("divide", lambda: 1 / 0)

        self.work(flaky).tasks.enqueue(flaky, 1)
        self.assertEqual(until(lambda: self.requests.outcomes), ["ZeroDivisionError"])

    def test_it_sees_errors_but_no_postponement_or_cancel(self):
        errors, cleaned = [PostponeTask("busy", delay_seconds=0), KeyError("a")], []

        @task(self.queue, backoff_seconds="1ms")
        def fails(payload) -> int:
            if errors:
                raise errors.pop(0)
            return "invalid"

        @task(new_queue(), time_limit_seconds="50ms", max_attempts=1)
        def slow(payload, context):
            context.sleep(DEADLINE)

        @task(new_queue(), on_cancel=lambda payload, context: cleaned.append(request.get()) or 1 / 0)
        def waits(payload, context):
            context.step.wait_for("never")

        client = self.work(fails, slow, waits)
        for definition in (fails, slow):
            self.assertRaises(TaskFailedError, client.tasks.enqueue(definition, 1).result, DEADLINE)
        self.assertEqual(self.requests.outcomes, [None, "KeyError", "FailTask", "TimeoutError"])

        request.set("r-2")
        handle = client.tasks.enqueue(waits, 1, max_attempts=1)
        until(lambda: handle.get().state == "waiting")
        handle.cancel()
        self.assertRaises(TaskFailedError, handle.result, DEADLINE)
        self.assertEqual(self.requests.outcomes[4:7], [None, None, "ZeroDivisionError"])
        self.assertEqual(set(cleaned), {"r-2"})

    def test_it_can_replace_an_error_and_refuse_a_task(self):
        class Strict(Middleware):
            def enqueue(self, call):
                if call.attributes:
                    raise PermissionError
                return super().enqueue(call)

            @contextmanager
            def execute(self, context):
                try:
                    yield
                except KeyError as error:
                    raise FailTask("unknown") from error

        client = self.work(task(self.queue)(lambda name: {}[name]), outer=[Strict()])
        self.assertRaises(PermissionError, client.tasks.enqueue, self.queue, 1, attributes={"a": 1})
        with self.assertRaisesRegex(TaskFailedError, "unknown"):
            client.tasks.enqueue(self.queue, "a").result(DEADLINE)
        self.assertEqual([one["attempts"] for one in self.stored()], [1])

    def test_it_surrounds_async_handlers_and_hides_their_suspension(self):
        @task(new_queue())
        async def child(payload):
            await asyncio.sleep(0)
            return request.get()

        @task(self.queue)
        async def parent(payload, context):
            names = await asyncio.gather(*(context.step.invoke(child, 1, name=n) for n in "ab"))
            raise FailTask("done", result=names)

        async def main():
            client = AsyncClient(middleware=[self.requests])
            async with client, client.create_worker(tasks=[parent, child]):
                request.set("r-3")
                await (await client.tasks.enqueue(parent, 1)).result(DEADLINE)

        with self.assertRaises(TaskFailedError) as raised:
            asyncio.run(main())
        self.assertEqual(raised.exception.result, ["r-3", "r-3"])
        self.assertEqual([one for one in self.requests.outcomes if one], ["FailTask"])

    def test_the_context_of_one_handler_never_reaches_another(self):
        precision = decimal.getcontext().prec

        def leak(payload):
            seen = [request.get(), decimal.getcontext().prec]
            request.set("leaked")
            decimal.getcontext().prec = 2
            return seen

        async def leak_async(payload):
            return leak(payload)

        async def main():
            tasks = [task(new_queue())(one) for one in (leak, leak_async)]
            async with AsyncClient() as client, client.create_worker(tasks=tasks, concurrency=1):
                handles = await client.tasks.enqueue_many(one.with_(1) for one in tasks * 3)
                return [await one.result(DEADLINE) for one in handles]

        self.assertEqual(asyncio.run(main()), [[None, precision]] * 6)
