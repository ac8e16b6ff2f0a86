"""The retry rules, with proxies in front of a real node that play the members of a cluster."""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

import httpx
from support import DEADLINE, Case, until

from quorumq import (
    BulkError,
    Client,
    QuorumQError,
    RetryTask,
    TaskFailedError,
    _calls,
    _io,
    _transport,
)

upstream = httpx.Client(base_url=os.environ["QUORUMQ_URL"], trust_env=False, timeout=DEADLINE)


class Proxy(ThreadingHTTPServer):
    """Applies the next of its `faults` to each request whose path ends with `route`."""

    def __init__(self, faults=(), route="", cluster_id="one"):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.faults, self.route, self.cluster_id = list(faults), route, cluster_id
        self.members = [self]
        self.node = {"shardsLed": []}
        self.bodies = []
        self.tokens = []
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Forwarder(BaseHTTPRequestHandler):
    def do_GET(self):
        proxy = self.server
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        proxy.tokens += self.headers.get_all("authorization", [])
        if self.path == "/v1/cluster/nodes":
            nodes = [{"http": one.url, "reachable": True, **proxy.node} for one in proxy.members]
            return self.respond(200, {"clusterId": proxy.cluster_id, "nodes": nodes})
        proxy.bodies.append(body)
        fault = proxy.faults.pop(0) if proxy.faults and self.path.endswith(proxy.route) else None
        if isinstance(fault, tuple):
            return self.respond(fault[0], {"code": fault[1], "error": "injected", **fault[2]})
        headers = {"content-type": "application/json"} if body else {}
        response = upstream.request(self.command, self.path, content=body, headers=headers)
        if fault == "hang":
            self.rfile.read()
        elif fault != "drop":
            self.respond(response.status_code, response.json() if response.content else None)

    do_POST = do_GET

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("retry-after", "7")
        self.end_headers()
        self.wfile.write(b"" if body is None else json.dumps(body).encode())

    def log_message(self, *_):
        pass


class FaultTest(Case):
    def through(self, proxy, **options):
        client = Client(proxy.url, **{"token": "secret", "timeout_seconds": DEADLINE, **options})
        self.addCleanup(client.close)
        return client

    def code_of(self, call, *arguments, **options):
        with self.assertRaises(QuorumQError) as raised:
            call(*arguments, **options)
        return raised.exception.code

    def test_a_lost_response_creates_no_second_task(self):
        proxy = Proxy(["drop", "drop", None, "drop"])
        tasks = self.through(proxy).tasks
        self.assertFalse(tasks.enqueue(self.queue, 1).duplicate)
        tasks.enqueue_many([{"queue": self.queue, "payload": 2}] * 2)
        self.assertEqual(sorted(one["payload"] for one in self.stored()), [1, 2, 2])

    def test_a_unique_task_is_sent_again_only_if_that_is_safe(self):
        tasks = self.through(Proxy([(503, "no_leader", {}), "drop", "drop"])).tasks
        self.assertEqual(
            self.code_of(tasks.enqueue, self.queue, 1, unique_key="a"), "unknown_outcome"
        )
        plain = {"queue": self.queue, "payload": 2}
        with self.assertRaises(BulkError) as raised:
            tasks.enqueue_many([plain | {"unique_key": "b"}, plain])
        error, handle = raised.exception.results
        self.assertEqual((error.code, handle.get().payload), ("unknown_outcome", 2))
        self.assertEqual(len(self.stored()), 3)

    def test_a_lost_response_does_not_fail_a_cancel_or_a_result(self):
        client = self.through(Proxy(["drop"], "/cancel"))
        self.assertEqual(client.tasks.enqueue(self.queue, 1).cancel().state, "canceled")
        proxy = Proxy([(503, "draining", {}), "drop"], "/result")
        with self.through(proxy).create_worker(queues=[self.queue], handler=lambda p: p):
            handle = self.client.tasks.enqueue(self.queue, 2)
            self.assertEqual((handle.result(DEADLINE), handle.get().attempts), (2, 1))

    def wait_for_space(self, route):
        calls = []

        def handler(payload, context):
            calls.append(payload)
            context.output("text")
            return payload

        proxy = Proxy([(507, "insufficient_storage", {})] * 6, route)
        options = {"handler": handler, "lease_seconds": 3, "concurrency": 1}
        first, second = [self.client.tasks.enqueue(self.queue, n) for n in (1, 2)]
        with self.through(proxy).create_worker(queues=[self.queue], **options):
            until(lambda: len(proxy.faults) <= 1)
            self.assertEqual(len(calls), 1)
            self.assertEqual((first.result(DEADLINE), second.result(DEADLINE)), (1, 2))
        self.assertEqual(sorted(calls), [1, 2])

    def test_a_result_waits_for_disk_space_under_its_lease(self):
        self.wait_for_space("/result")

    def test_output_waits_for_disk_space_under_its_lease(self):
        self.wait_for_space("/output")

    def test_a_wait_for_disk_space_ends_with_its_request(self):
        full = (507, "insufficient_storage", {})
        client = self.through(Proxy([full, None, full], ("/output", "/result")))
        handle = self.client.tasks.enqueue(self.queue, 1)
        with (
            self.assertLogs("quorumq", "WARNING") as logs,
            client.create_worker(queues=[self.queue], handler=lambda _, c: c.output("text")),
        ):
            handle.result(DEADLINE)
        self.assertEqual(sum(" waits: " in line for line in logs.output), 2)

    def test_the_tasks_of_a_lost_claim_return_without_an_attempt(self):
        calls, release = [], threading.Event()

        def handler(payload):
            calls.append(payload)
            return payload == "lost" or release.wait(DEADLINE)

        held = self.client.tasks.enqueue(self.queue, "held", max_attempts=1)
        proxy = Proxy([None, "drop"], "/claim/bulk")
        options = {"queues": [self.queue], "handler": handler, "lease_seconds": "1h"}
        with self.through(proxy).create_worker(**options):
            lost = self.client.tasks.enqueue(self.queue, "lost", max_attempts=1)
            self.assertEqual((lost.result(DEADLINE), lost.get().attempts), (True, 1))
            release.set()
            self.assertEqual((held.result(DEADLINE), calls), (True, ["held", "lost"]))

    def test_lost_responses_repeat_no_step_child_or_signal(self):
        calls = []

        def handler(payload, context):
            if payload == "child":
                return calls.append("child")
            context.step.run("a", lambda: calls.append("a"))
            context.step.invoke(self.queue, "child")
            return context.step.wait_for("go").payload

        proxy = Proxy(["drop", (503, "no_leader", {}), None] * 6, "/tasks/steps")
        handle = self.client.tasks.enqueue(self.queue, "parent")
        sender = self.through(Proxy(["drop"], "/signals"))
        self.assertFalse(sender.tasks.signal(handle.id, "go", 7).duplicate)
        with self.through(proxy).create_worker(queues=[self.queue], handler=handler):
            self.assertEqual((handle.result(DEADLINE), calls), (7, ["a", "child"]))
        self.assertEqual(handle.get().unread_signals, 0)

    def test_output_is_stored_once_despite_lost_responses_retries_and_replays(self):
        seen = threading.Event()

        def answer(context, attempt):
            context.output("wrong" if attempt.attempt == 1 else "right")
            if attempt.attempt == 1:
                raise RetryTask("again", delay_seconds=0)

        def body(number, round):
            context.output(f" {number}")
            round.step.sleep("nap", "1ms")
            return round.done(None) if number == 1 else number + 1

        def handler(payload, own):
            nonlocal context
            context = own
            if payload == "flood":
                return context.output("ä" * 600_000)
            context.output("start ")
            self.assertTrue(seen.wait(DEADLINE))
            context.step.run("answer", lambda attempt: answer(context, attempt))
            context.step.loop("count", 0, body)
            context.output(" end")

        context = None
        proxy = Proxy(["drop", (503, "no_leader", {}), None] * 2, "/output")
        handle = self.client.tasks.enqueue(self.queue, "steps")
        with self.through(proxy).create_worker(queues=[self.queue], handler=handler):
            chunks = []
            for chunk in handle.output():
                chunks.append((chunk.text, chunk.replaces))
                seen.set()
            flood = self.client.tasks.enqueue(self.queue, "flood")
            with self.assertRaisesRegex(TaskFailedError, "output of a task holds at most"):
                flood.result(DEADLINE)
        texts = ["start ", "wrong", "right", " 0", " 1", " end"]
        self.assertEqual(chunks, [(text, text == "right") for text in texts])

    def test_errors_are_retried_as_the_table_says(self):
        internal = (500, "internal", {})
        for faults, code in [
            ([(507, "insufficient_storage", {})], "insufficient_storage"),
            ([(401, "unauthenticated", {})], "unauthenticated"),
            ([internal, internal], "unknown_outcome"),
            (["drop", (403, "permission_denied", {})], "unknown_outcome"),
        ]:
            tasks = self.through(Proxy(faults)).tasks
            self.assertEqual(self.code_of(tasks.enqueue, self.queue, 1), code)
        proxy = Proxy([(429, "rate_limited", {}), (503, "no_leader", {}), internal])
        with mock.patch.object(_io.BlockingIO, "sleep") as sleep:
            self.through(proxy).tasks.enqueue(self.queue, 1)
        delays = [call.args[0] for call in sleep.call_args_list]
        self.assertEqual((delays[0], max(delays[1:]) < 7), (7, True))

    def test_a_task_avoids_a_shard_without_a_leader_unless_it_may_exist_there(self):
        no_leader = (503, "no_leader", {})
        proxy = Proxy([no_leader, "drop", no_leader])
        proxy.node = {"shardsLed": [2]}
        self.through(proxy).tasks.enqueue(self.queue, 1)
        first, *others = [json.loads(one)["idempotencyKey"] for one in proxy.bodies]
        self.assertEqual((len(others), len(set(others))), (3, 1))
        self.assertEqual([one.startswith("quorumq-shard-2:") for one in (first, others[0])], [0, 1])
        self.assertEqual(len(self.stored()), 1)

    @mock.patch.object(_calls, "_BATCH_TASKS", 1)
    def test_later_batches_overtake_one_without_a_leader_except_for_its_key(self):
        proxy = Proxy([(503, "no_leader", {})] * 2)
        keys = enumerate("aab")
        tasks = [{"queue": self.queue, "payload": i, "fairness_key": key} for i, key in keys]
        handles = self.through(proxy).tasks.enqueue_many(tasks)
        sent = [json.loads(one)["tasks"][0]["payload"] for one in proxy.bodies]
        self.assertEqual(sent, [0, 0, 2, 0, 1])
        self.assertEqual([one.get().payload for one in handles], [0, 1, 2])

    def test_a_count_that_lacks_a_shard_is_returned_only_to_a_client_that_accepts_it(self):
        faults, reported = [(200, "", {"ready": 0, "missingShards": [1]})], []
        self.client.tasks.enqueue(self.queue, 1)
        self.assertEqual(self.through(Proxy(faults)).queues.get(self.queue).ready, 1)
        client = self.through(Proxy(faults), on_missing_shards=reported.append)
        self.assertEqual((client.queues.get(self.queue).ready, reported), (0, [[1]]))

    def test_a_batch_that_is_too_large_is_split(self):
        tasks = self.through(Proxy([(413, "payload_too_large", {})])).tasks
        handles = tasks.enqueue_many({"queue": self.queue, "payload": i} for i in range(3))
        self.assertEqual([one.get().payload for one in handles], [0, 1, 2])

    @mock.patch.object(_transport, "_PATIENCE_SECONDS", 1)
    def test_a_hung_node_is_left_for_a_discovered_one(self):
        first, second = Proxy(["hang"] * 100), Proxy()
        first.members = second.members = [first, second]
        with self.assertLogs("quorumq", "INFO") as logs:
            self.through(first).tasks.enqueue(self.queue, 1)
        self.assertEqual((len(self.stored()), bool(second.tokens)), (1, True))
        self.assertIn(f"switching from {first.url} to {second.url}", logs.output[0])

    def test_the_token_is_sent_only_to_members(self):
        unlisted, foreign, leader = Proxy(), Proxy(cluster_id="other"), Proxy()
        first = Proxy([(307, "not_leader", {"leader": one.url}) for one in (unlisted, foreign)])
        first.faults += [(307, "not_leader", {"leader": leader.url})] * 100
        first.members = [first, foreign, leader]
        self.through(first).tasks.enqueue(self.queue, 1)
        self.assertEqual((unlisted.tokens, foreign.tokens), ([], []))
        self.assertEqual(set(leader.tokens), {"Bearer secret"})

    def test_a_rejected_token_is_renewed(self):
        proxy, tokens = Proxy([(401, "unauthenticated", {})]), ["old"]
        client = self.through(proxy, token=lambda: tokens.pop() if tokens else "new\n")
        client.tasks.enqueue(self.queue, 1)
        self.assertEqual(proxy.tokens[:2], ["Bearer old", "Bearer new"])

    def test_a_handler_is_aborted_when_its_lease_cannot_be_renewed(self):
        reasons = []

        def handler(payload, context):
            reasons.append(until(lambda: context.abort_reason))

        proxy = Proxy([(503, "no_leader", {})] * 1000, "/heartbeat")
        self.client.tasks.enqueue(self.queue, 1, max_attempts=1)
        worker = self.through(proxy).create_worker(
            queues=[self.queue], handler=handler, lease_seconds=1, grace_seconds=0
        )
        with worker:
            self.assertEqual(until(lambda: reasons)[0], "lease_lost")

    def test_a_denied_nack_is_logged_and_the_worker_goes_on(self):
        denial = (403, "permission_denied", {"error": "the token has no scope codeq:nack"})
        worker = self.through(Proxy([denial], "/nack")).create_worker(
            queues=[self.queue], handler=lambda payload: 1 / payload, concurrency=1
        )
        self.client.tasks.enqueue(self.queue, 0)
        with self.assertLogs("quorumq.worker") as logs, worker:
            until(lambda: any("codeq:nack" in line for line in logs.output))
            self.assertEqual(self.client.tasks.enqueue(self.queue, 1).result(DEADLINE), 1)

    def test_a_denied_abandon_is_logged_even_after_a_cancel(self):
        def handler(payload, context):
            handle.cancel()
            until(lambda: context.abort_reason)

        denial = (403, "permission_denied", {"error": "the token has no scope codeq:abandon"})
        worker = self.through(Proxy([denial], "/abandon")).create_worker(
            queues=[self.queue], handler=handler, lease_seconds=3
        )
        handle = self.client.tasks.enqueue(self.queue, 0)
        with self.assertLogs("quorumq.worker") as logs, worker:
            until(lambda: any("codeq:abandon" in line for line in logs.output))
