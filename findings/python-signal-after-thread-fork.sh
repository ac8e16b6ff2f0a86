#!/usr/bin/env bash
# In Python 3.13, a busy child process does not run its signal handler if a thread other than the main
# thread forked it.
#
# The forking thread becomes the child's main thread, which is where handlers run. Python 3.11 and 3.12
# run the handler. A task queue meets this when a handler thread uses multiprocessing.
#
# Expected: the handler runs in both children.
# Seen:     it runs only in the child of the main thread.
set -euo pipefail
python=${PYTHON:-3.13}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
micromamba create --yes --quiet --prefix ./env --channel conda-forge "python=$python" >/dev/null || exit 2

cat >fork.py <<'PY'
import os, signal, threading, time

handled = []
signal.signal(signal.SIGUSR1, lambda *_: handled.append(True))

def fork():
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        os.write(writer, b"x")
        end = time.monotonic() + 2
        while not handled and time.monotonic() < end:
            pass
        os._exit(0 if handled else 1)
    os.read(reader, 1)
    os.kill(pid, signal.SIGUSR1)
    print("handled" if os.waitpid(pid, 0)[1] == 0 else "ignored", end=";")

fork()
thread = threading.Thread(target=fork)
thread.start()
thread.join()
PY

env/bin/python --version
seen=$(env/bin/python -W ignore fork.py)
echo "$seen"
[ "$seen" = "handled;ignored;" ] || { echo "This has changed."; exit 1; }
