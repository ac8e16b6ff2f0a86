import asyncio
import os
import pickle
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

import httpx
from support import Case

from quorumq import (
    AsyncClient,
    BulkError,
    Client,
    EnqueueOptions,
    LimitSettings,
    QueueSettings,
    QuorumQError,
    ScheduleOptions,
    TaskFailedError,
    define_task,
    task,
)
from quorumq._options import camel_case, encode_options


@dataclass
class Mail:
    to: str


class ClientTest(Case):
    def test_the_options_are_those_of_the_http_api(self):
        document = httpx.get(f"{os.environ['QUORUMQ_URL']}/openapi.json", trust_env=False).json()
        fields = set(document["components"]["schemas"]["CreateTask"]["properties"])
        set_by_server = {"schedule", "scheduledAt", "workflowId", "workflowTask", "externalId"}
        options = dict.fromkeys(EnqueueOptions.__annotations__, 1)
        options |= {"run_at": datetime.now(timezone.utc), "tags": [], "attributes": {}}
        set_by_definition = {"queue", "payload", "defaults", "defaultMaxAttempts"}
        self.assertEqual({*set_by_definition, *encode_options(options)}, fields - set_by_server)

        def properties(path):
            body = document["paths"][path]["put"]["requestBody"]["content"]
            schema = body["application/json"]["schema"]
            named = document["components"]["schemas"].get(schema.get("$ref", "").split("/")[-1])
            return set((named or schema)["properties"])

        def names(kind):
            return set(map(camel_case, kind.__annotations__))

        self.assertEqual(names(QueueSettings), properties("/queues/{queue}"))
        self.assertEqual(names(LimitSettings), properties("/limits/{name}"))
        self.assertEqual(names(ScheduleOptions), properties("/schedules/{name}") - fields)

    def test_a_finished_task_is_retried_unless_its_unique_key_is_held(self):
        tasks = self.client.tasks
        first = tasks.enqueue(self.queue, 1, unique_key="k")
        with self.assertRaisesRegex(QuorumQError, "precondition_failed"):
            tasks.retry(first.id)
        first.cancel()
        holder = tasks.enqueue(self.queue, 2, unique_key="k")
        with self.assertRaisesRegex(QuorumQError, f"idempotency_conflict.*{holder.id}"):
            tasks.retry(first.id)
        holder.cancel()
        self.assertEqual(tasks.retry(first.id).state, "ready")

    def test_durations_and_times_are_converted(self):
        at = datetime(2001, 1, 1, tzinfo=timezone(timedelta(hours=2)))
        at = at.replace(year=datetime.now(timezone.utc).year + 2)
        stored = self.client.tasks.enqueue(
            self.queue,
            {"name": "Zoë"},
            run_at=at,
            time_limit_seconds="1h30m",
            backoff_seconds=timedelta(milliseconds=1500),
            lease_seconds=7,
            priority=None,
        ).get()
        seconds = [stored.raw[f"{name}Seconds"] for name in ("timeLimit", "backoff", "lease")]
        self.assertEqual(seconds, [5400, 1.5, 7])
        self.assertEqual((stored.run_at, stored.payload), (at, {"name": "Zoë"}))

    def test_invalid_arguments_are_named_and_nothing_is_sent(self):
        enqueue, create_worker = self.client.tasks.enqueue, self.client.create_worker
        mail = define_task(self.queue, payload=Mail)
        for pattern, call in [
            ("did you mean 'delay_seconds'", lambda: enqueue(self.queue, 1, delay=5)),
            ("did you mean 'max_attempts'", lambda: task(self.queue, maxAttempts=5)(lambda p: p)),
            ("did you mean 'queues'", lambda: create_worker(queue="a", handler=lambda p: p)),
            ("delay_seconds: must be", lambda: enqueue(self.queue, 1, delay_seconds="5 moons")),
            ("run_at: .* time zone", lambda: enqueue(self.queue, 1, run_at=datetime(2030, 1, 1))),
            ("tags: must be a list", lambda: enqueue(self.queue, 1, tags="urgent")),
            ("payload.a: is an instance of Mail", lambda: enqueue(self.queue, {"a": Mail("b")})),
            ("payload.to: ", lambda: enqueue(mail, Mail(to=7))),
            ("payload.to: ", lambda: self.client.tasks.enqueue_many([mail.with_({})])),
            ("queues: must be a list", lambda: create_worker(queues="a", handler=lambda p: p)),
            ("must have a handler", lambda: create_worker(tasks=[mail])),
            ("name of a queue", lambda: task(print)),
            ("url: must be", lambda: Client("localhost:8080")),
            ("token: must be", lambda: Client(token="a\nb")),
        ]:
            with self.subTest(pattern), self.assertRaisesRegex((TypeError, ValueError), pattern):
                call()
        self.assertEqual(self.stored(), [])

    def test_the_options_of_a_call_override_those_of_its_definition(self):
        mail = define_task(
            self.queue,
            payload=Mail,
            options=lambda mail: {"fairness_key": mail.to, "priority": 2},
            priority=1,
            max_attempts=9,
        )
        stored = self.client.tasks.enqueue(mail, Mail("ada"), max_attempts=3).get()
        self.assertEqual((stored.fairness_key, stored.priority, stored.max_attempts), ("ada", 2, 3))

    def test_an_update_replaces_the_payload_and_merges_the_attributes(self):
        handle = self.client.tasks.enqueue(self.queue, 1, attributes={"a": 1, "b": 2})
        task = self.client.tasks.update(handle.id, payload=2, attributes={"a": None, "c": [3]})
        self.assertEqual((task.payload, task.attributes), (2, {"b": 2, "c": [3]}))

    def test_keys_find_the_existing_task(self):
        for option in ("idempotency_key", "unique_key"):
            key = {option: self.queue}
            first, second = (self.client.tasks.enqueue(self.queue, 1, **key) for _ in range(2))
            self.assertEqual(
                (first.duplicate, second.duplicate, second.id), (False, True, first.id)
            )
        self.assertEqual(second.outcome, "kept")
        with self.assertRaises(QuorumQError) as raised:
            self.client.tasks.enqueue(self.queue, 1, unique_key=self.queue, on_duplicate="reject")
        self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).code, "idempotency_conflict")

    def test_many_tasks_keep_their_order_across_batches(self):
        tasks = ({"queue": self.queue, "payload": i, "fairness_key": "a"} for i in range(1100))
        handles = self.client.tasks.enqueue_many(tasks)
        claimed = []
        while response := self.client.request(
            "POST", "/tasks/claim/bulk", {"queues": [self.queue], "count": 1000}
        ):
            claimed += [(one["id"], one["payload"]) for one in response["tasks"]]
        self.assertEqual(claimed, [(handle.id, i) for i, handle in enumerate(handles)])

    def test_a_batch_can_fail_in_part(self):
        with self.assertRaises(BulkError) as raised:
            self.client.tasks.enqueue_many(
                {"queue": self.queue, "payload": 1, "priority": one} for one in (1, 99)
            )
        handle, error = raised.exception.results
        self.assertEqual((handle.get().priority, error.code), (1, "invalid_argument"))

    def test_a_task_that_does_not_complete_has_no_result(self):
        handle = self.client.tasks.enqueue(self.queue, 1)
        self.assertRaisesRegex(TimeoutError, "still ready", handle.result, "50ms")
        self.assertEqual(handle.cancel().state, "canceled")
        with self.assertRaises(TaskFailedError) as raised:
            self.client.tasks.handle(self.queue, handle.id).result()
        self.assertEqual(raised.exception.state, "canceled")

    def test_forked_processes_do_not_share_connections(self):
        def check(name):
            for _ in range(20):
                self.assertEqual(self.client.tasks.enqueue(self.queue, name).get().payload, name)

        check("before")
        children = []
        for name in "ab":
            if (pid := os.fork()) == 0:
                try:
                    check(name)
                    self.client.close()
                    os._exit(0)
                finally:
                    os._exit(1)
            children.append(pid)
        check("parent")
        self.assertEqual([os.waitpid(pid, 0)[1] for pid in children], [0, 0])
        self.assertEqual(len(self.stored()), 80)

    def test_an_async_client_works_in_one_event_loop_after_another(self):
        client = AsyncClient()

        async def produce():
            async def tasks():
                yield {"queue": self.queue, "payload": 0}

            await asyncio.gather(*(client.tasks.enqueue(self.queue, i) for i in range(40)))
            [handle] = await client.tasks.enqueue_many(tasks())
            return (await handle.cancel()).state

        self.assertEqual([asyncio.run(produce()) for _ in range(2)], ["canceled"] * 2)
        self.assertEqual(len(self.stored()), 82)
        asyncio.run(client.close())
        self.assertRaisesRegex(QuorumQError, "closed", asyncio.run, produce())
