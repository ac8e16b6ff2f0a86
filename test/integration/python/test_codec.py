import base64
import json
import unittest
from datetime import date
from typing import Annotated

from pydantic import AfterValidator
from support import DEADLINE, Case, new_queue, until
from test_arrival import Job

from quorumq import (
    BulkError,
    Client,
    CodecContext,
    CodecError,
    FailTask,
    QuorumQError,
    TaskFailedError,
    aes_gcm_codec,
    define_task,
    task,
)

OLD, NEW = bytes(range(32)), bytes(range(1, 33))
OLD_ID = "630dcd29"
MARKER = "marker-4711"
PAYLOAD = CodecContext("payload", "q")


class AesGcmTest(unittest.TestCase):
    def test_the_vector_is_that_of_typescript(self):
        text = aes_gcm_codec([OLD]).encode('{"a":1}', CodecContext("payload", "q", True))
        data = "cXcX6jSqrVWU+SciBhVKVzKBMFI7AGD6wnXx2tiI1eUXEsk="
        self.assertEqual(json.loads(text), {"$type": "encrypted", "key": OLD_ID, "data": data})

    def test_the_first_key_encrypts_and_all_decrypt(self):
        old, rotated = aes_gcm_codec([OLD]), aes_gcm_codec([NEW, base64.b64encode(OLD).decode()])
        text = old.encode('"ü"', PAYLOAD)
        self.assertNotEqual(old.encode('"ü"', PAYLOAD), text)
        self.assertEqual([rotated.decode(one, PAYLOAD) for one in (text, "[1]")], ['"ü"', "[1]"])
        self.assertRaisesRegex(CodecError, "lacks", old.decode, rotated.encode("1", PAYLOAD), PAYLOAD)
        damaged = text.replace('"data":"', '"data":"AAAA')
        self.assertRaisesRegex(CodecError, "damaged", old.decode, damaged, PAYLOAD)
        for keys in ([], "a" * 43, ["short"], [OLD, None]):
            self.assertRaisesRegex(ValueError, "^keys", aes_gcm_codec, keys)


class Recording:
    def __init__(self):
        self.inner, self.encoded = aes_gcm_codec([OLD]), set()
        self.decode = self.inner.decode

    def encode(self, text, context):
        if "refused" in text:
            raise OSError("no")
        self.encoded.add((context.kind, context.queue))
        return self.inner.encode(text, context)


class CodecTest(Case):
    def client_with(self, codec):
        client = Client(timeout_seconds=DEADLINE, codec=codec)
        self.addCleanup(client.close)
        return client

    def work(self, client, *tasks):
        worker = client.create_worker(tasks=tasks)
        worker.start()
        self.addCleanup(worker.stop, 0)
        return worker

    def test_the_server_sees_no_value_and_the_client_sees_all(self):
        client, value = self.client_with(codec := Recording()), {"result": (MARKER, date.max)}
        large, text = [MARKER] * 10_000, MARKER + "\x00" * 10_000

        @task(new_queue())
        def child(payload):
            if payload == [MARKER]:
                raise FailTask("no", result=value)
            return payload

        @task(self.queue)
        def parent(payload, context):
            step = context.step
            context.output(text)
            values = [payload, step.run("small", lambda: value), step.run("large", lambda: large)]
            values.append(step.loop("loop", value, lambda state, round: round.done(state)))
            return [*values, step.wait_for("go").payload, step.invoke(child, value, name="child")]

        handle = client.tasks.enqueue(parent, MARKER)
        self.assertEqual(client.tasks.update(handle.id, payload=value).payload, value)
        batch = client.batches.create(on_finish=child.with_(MARKER))
        _, failed = batch.add([child.with_(value), child.with_([MARKER])])
        batch.close()
        self.work(client, parent, child)
        until(lambda: handle.get().state == "waiting")
        handle.signal("unread", value)
        handle.signal("go", value)

        self.assertEqual(handle.result(DEADLINE), [value, value, large, value, value, value])
        follow_up = client.tasks.handle(child, batch.wait(DEADLINE).on_finish_task_id)
        self.assertEqual(follow_up.result(DEADLINE), MARKER)
        self.assertEqual([one.result for one in batch.results()], [value, value])
        with self.assertRaises(TaskFailedError) as raised:
            failed.result()
        self.assertEqual(raised.exception.result, value)
        self.assertEqual(client.tasks.get_step(handle.id, "large").result, large)
        self.assertEqual(client.tasks.steps(handle.id).signals[0].payload, value)
        self.assertEqual("".join(one.text for one in handle.output()), text)
        self.assertRaises(CodecError, list, self.client.tasks.handle(parent, handle.id).output())

        paths = [f"/tasks/{handle.id}/{one}" for one in ("result", "steps", "steps/large", "output")]
        seen = [client.request("GET", path) for path in [*paths, f"/batches/{batch.id}/results"]]
        seen.append(client.request("GET", "/tasks", query={"queue": child.name}))
        self.assertNotIn(MARKER, json.dumps(seen))
        kinds = {(kind, self.queue) for kind in ("payload", "result", "step", "signal", "output")}
        self.assertEqual(codec.encoded, kinds | {("payload", child.name), ("result", child.name)})

    def test_workflows_and_schedules_are_encrypted(self):
        client, value = self.client_with(aes_gcm_codec([OLD])), {"$type": "date", "value": MARKER}
        yearly = {"cron": "0 0 1 1 *", "payload": value}

        @task(self.queue, schedules={"yearly": yearly})
        def first(payload):
            return payload

        @task(new_queue(), after={"payload": first})
        def second(payload, context):
            return context.results["payload"]

        self.work(client, first, second)
        published = client.definitions.get(self.queue)
        client.definitions.publish([first])
        self.assertEqual(client.definitions.get(self.queue).version, published.version)
        saved = client.schedules.set(new_queue(), first.with_(value), cron=yearly["cron"])
        self.assertEqual(saved.payload, value)
        own = [one.name for one in client.schedules.list() if one.queue == self.queue]
        handles = [client.tasks.handle(first, client.schedules.run(one).task_id) for one in own]
        workflow = client.workflows.create({"payload": first.with_(value), "b": second.with_(1)})
        handles.append(workflow.tasks["b"])
        self.assertEqual([one.result(DEADLINE) for one in handles], [value] * 3)
        seen = [client.request("GET", f"/tasks/{one.id}/result") for one in handles]
        self.assertNotIn(MARKER, json.dumps([self.stored(), *seen]))

    def test_a_validation_error_does_not_quote_the_value(self):
        def refuse(text):
            raise ValueError(f"{text} is unknown")

        @task(self.queue)
        def strict(payload: Annotated[str, AfterValidator(refuse)]): ...

        self.work(client := self.client_with(aes_gcm_codec([OLD])), strict)
        with self.assertRaisesRegex(TaskFailedError, "invalid payload: value_error") as raised:
            client.tasks.enqueue(self.queue, MARKER).result(DEADLINE)
        self.assertNotIn(MARKER, str(raised.exception.exception))

    def test_a_repeated_key_is_a_duplicate_only_for_the_same_call(self):
        job = define_task(self.queue, payload=Job)
        old, rotated = (self.client_with(aes_gcm_codec(keys)) for keys in ([OLD], [NEW, OLD]))
        for first, second in [(self.client, self.client), (self.client, old), (old, rotated)]:
            key = {"idempotency_key": new_queue()}
            created = first.tasks.enqueue(job, Job(token="a"), **key)
            repeats = [second.tasks.enqueue(job, Job(token="a"), **key)]
            repeats += second.tasks.enqueue_many([job.with_(Job(token="a"), **key)])
            self.assertEqual([(one.id, one.duplicate) for one in repeats], [(created.id, True)] * 2)
            for definition, payload in [
                (job, Job(token="b")),
                (job, Job(token="a", id=Job(token="a").id)),
                (define_task(new_queue(), payload=Job), Job(token="a")),
            ]:
                with self.assertRaisesRegex(QuorumQError, "idempotency_conflict"):
                    second.tasks.enqueue(definition, payload, **key)
                with self.assertRaisesRegex(BulkError, "idempotency_conflict"):
                    second.tasks.enqueue_many([definition.with_(payload, **key)])

    def test_without_the_key_only_the_attempt_fails(self):
        keyed, seen = self.client_with(aes_gcm_codec([OLD])), []

        def handler(payload, context):
            try:
                return [payload, context.step.wait_for("go").payload]
            except Exception as error:
                seen.append(error)

        options = {"backoff_policy": "fixed", "backoff_seconds": "100ms", "max_attempts": 1000}
        for client in (self.client, self.client_with(aes_gcm_codec([NEW]))):
            definition = task(new_queue(), **options)(handler)
            plain = self.client.tasks.enqueue(definition, 1).id
            keyed.tasks.signal(plain, "go", 2)
            encrypted = keyed.tasks.enqueue(definition, 1).id
            keyed.tasks.signal(encrypted, "go", 2)
            worker = self.work(client, definition)
            for handle in (keyed.tasks.handle(definition, one) for one in (plain, encrypted)):
                self.assertIn(OLD_ID, until(lambda one=handle: one.get().attempt_history)[0].error)
            worker.stop()
            self.assertEqual(client.tasks.get(encrypted).payload["key"], OLD_ID)
            self.work(keyed, definition)
            for one in (plain, encrypted):
                self.assertEqual(keyed.tasks.handle(definition, one).result(DEADLINE), [1, 2])
            self.assertRaises(CodecError, client.tasks.handle(definition, plain).result)
        self.assertEqual(seen, [])

    def test_a_result_that_the_codec_refuses_does_not_repeat_the_work(self):
        client = self.client_with(Recording())

        @task(self.queue)
        def work(payload, context):
            return context.step.run("a", lambda: "refused") if payload == "step" else "refused"

        self.work(client, work)
        for payload in ("step", "result"):
            with self.assertRaisesRegex(TaskFailedError, "the codec failed") as raised:
                client.tasks.enqueue(work, payload).result(DEADLINE)
            self.assertEqual(raised.exception.failure_reason, "permanent")
