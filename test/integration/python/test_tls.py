"""QUORUMQ_URL names a node with TLS and tokens. The current directory has `certs` and `token`."""

import asyncio
import shutil
import unittest
from pathlib import Path

from support import DEADLINE, until

from quorumq import AsyncClient, Client, QuorumQError, Tls, task
from quorumq._cluster import Cluster

TRUST = Tls(ca="certs/ca.pem")
TOKEN = Path("token").read_text()


class TlsTest(unittest.TestCase):
    def test_a_worker_needs_a_valid_token(self):
        async def cycle(token):
            async with AsyncClient(tls=TRUST, token=token) as client:
                await client.create_worker(queues=["a"], handler=lambda p: p + 1).start()
                return await (await client.tasks.enqueue("a", 1)).result(DEADLINE)

        self.assertEqual(asyncio.run(cycle(lambda: TOKEN)), 2)
        self.assertRaisesRegex(QuorumQError, "^unauthenticated", asyncio.run, cycle("wrong"))

    def test_a_worker_needs_the_right_to_publish(self):
        declaring = task("b", max_attempts=1)(lambda payload: payload)
        with Client(tls=TRUST, token=TOKEN) as client:
            start = client.create_worker(tasks=[declaring]).start
            self.assertRaisesRegex(QuorumQError, "^permission_denied: .*role publisher", start)

    def test_members_that_advertise_http_are_reached_with_tls(self):
        cluster = Cluster("https://n1", TOKEN, TRUST, 1)
        members = [{"http": "http://n1"}, {"http": "http://n2"}]
        cluster.verify(cluster.current, {"clusterId": "c", "nodes": members})
        self.assertEqual(list(cluster.nodes), ["https://n1", "https://n2"])

    def test_an_untrusted_node_is_an_immediate_error(self):
        with Client(token=TOKEN, timeout_seconds="1d") as client:
            self.assertRaisesRegex(
                QuorumQError, "^tls: .*CERTIFICATE", client.tasks.enqueue, "a", 1
            )

    def test_a_client_certificate_replaces_the_token_and_is_reloaded(self):
        def install(name):
            shutil.copy(f"certs/{name}.pem", "own.pem")
            shutil.copy(f"certs/{name}-key.pem", "own-key.pem")

        install("billing")
        with Client(tls=Tls(ca="certs/ca.pem", cert="own.pem", key="own-key.pem")) as client:
            self.assertEqual(client.request("GET", "/identity")["subject"], "billing")
            install("shop")
            until(lambda: client.request("GET", "/identity")["subject"] == "shop")
