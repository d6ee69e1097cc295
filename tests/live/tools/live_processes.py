"""Tests the helper that runs the child processes of the live tests."""

import sys

THREADS = """
import threading

def count():
    for number in range(2000):
        print("number", number)

for _ in range(4):
    threading.Thread(target=count).start()
"""


def test_lines_that_several_threads_print_stay_whole(peers):
    program = peers.process(sys.executable, "-c", THREADS)
    assert program.wait_end() == 0, program.output
    assert sorted(program.stdout.splitlines()) == sorted([f"number {number}" for number in range(2000)] * 4)
