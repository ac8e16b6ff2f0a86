"""Creates a task, claims it and completes it, through any node of a cluster.

    pip install grpcio-tools
    python -m grpc_tools.protoc -I proto --python_out=. --grpc_python_out=. producerpb.proto workerpb.proto
    PYTHONPATH=. python proto/examples/cycle.py 127.0.0.1:9092

This shows the protocol. Applications should use the client in src/clients/python.
"""

import json
import queue
import sys
import time

import grpc

import producerpb_pb2 as producer
import producerpb_pb2_grpc as producer_rpc
import workerpb_pb2 as worker
import workerpb_pb2_grpc as worker_rpc

ATTEMPTS = 50
address = sys.argv[1]


def exchange(stub, hello, request):
    """Sends one request and returns its response. A real client keeps its stream open."""
    events = queue.SimpleQueue()
    events.put(hello)
    events.put(request)
    with grpc.insecure_channel(address) as channel:
        try:
            for event in stub(channel).Stream(iter(events.get, None)):
                kind = event.WhichOneof("event")
                if kind != "hello_ack":
                    return getattr(event, kind)
        finally:
            events.put(None)


def call(stub, hello, request):
    """Repeats a request until it reaches a leader. A node that rejects it has changed nothing."""
    global address
    for _ in range(ATTEMPTS):
        response = exchange(stub, hello, request)
        if isinstance(response, worker.TaskAssignment) or getattr(response, "ok", False):
            return response
        # Acks and stream errors spell their codes differently.
        if response.code not in ("not_leader", "ErrNotLeader", "no_leader", "NoLeader"):
            break
        address = response.not_leader.leader_grpc_addr or address
        time.sleep(0.1)
    raise RuntimeError(response)


def create(task):
    hello = producer.ProducerClientEvent(hello=producer.Hello())  # token="…" if one is required
    request = producer.ProducerClientEvent(create=task)
    return call(producer_rpc.ProducerStreamStub, hello, request).task_id


def work(name, handle):
    """Waits for one task of the queue and completes it with what `handle` returns."""
    hello = worker.WorkerClientEvent(hello=worker.Hello(worker_id="python"))
    ready = worker.Ready(commands=[name], lease_seconds=60)
    task = call(worker_rpc.WorkerStreamStub, hello, worker.WorkerClientEvent(ready=ready)).task
    result = worker.Result(
        task_id=task.id,
        lease_token=task.lease_token,
        status="COMPLETED",
        result_json=json.dumps(handle(json.loads(task.payload))).encode(),
    )
    call(worker_rpc.WorkerStreamStub, hello, worker.WorkerClientEvent(result=result))
    return task.id


mail = producer.CreateTask(seq=1, command="mail", payload=b'{"to": "ada@example.org"}')
print("created", create(mail))
print("completed", work("mail", lambda payload: {"sent": payload["to"]}))
