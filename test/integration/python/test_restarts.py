import signal
import subprocess
import sys

from support import DEADLINE, Case, new_queue

PROGRAM = """
import sys, time, quorumq
def handler(payload):
    print("begun", flush=True)
    time.sleep(600)
quorumq.Client().create_worker(queues=[sys.argv[1]], handler=handler).start()
print("started", flush=True)
# Python handles a signal that arrives just before a sleep only after it.
for _ in range(1200):
    time.sleep(0.1)
"""


class RestartTest(Case):
    def test_a_new_worker_takes_over_and_only_a_crash_uses_an_attempt(self):
        attempts = {signal.SIGTERM: 1, signal.SIGINT: 1, signal.SIGKILL: 2}
        handles = {}
        for number in attempts:
            queue = new_queue()
            handles[queue] = self.client.tasks.enqueue(queue, 1, backoff_seconds=0.1)
            command = [sys.executable, "-c", PROGRAM, queue]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
                child.stdout.read(len("begun\nstarted\n"))
                child.send_signal(number)
                self.assertEqual(child.wait(DEADLINE), -number)

        with self.client.create_worker(queues=list(handles), handler=lambda _: None):
            for handle in handles.values():
                handle.result(DEADLINE)
        self.assertEqual([one.get().attempts for one in handles.values()], [*attempts.values()])
