"""A TCP relay on loopback that delays data, or holds it back as a partition does."""

import queue
import socket
import threading
import time
from contextlib import suppress

from servers import HOST


class Link:
    def __init__(self, stack, target, round_trip=0):
        self.target, self.delay = (HOST, int(target.rpartition(":")[2])), round_trip / 2
        # Clear one to hold back that direction.
        self.requests, self.responses = threading.Event(), threading.Event()
        self.heal()
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        stack.callback(listener.shutdown, socket.SHUT_RDWR)
        stack.callback(self.heal)
        self.address = f"{HOST}:{listener.getsockname()[1]}"
        self.url = f"http://{self.address}"
        spawn(self.accept, listener)

    def cut(self):
        self.requests.clear()
        self.responses.clear()

    def heal(self):
        self.requests.set()
        self.responses.set()

    def accept(self, listener):
        while True:
            spawn(self.relay, listener.accept()[0])

    def relay(self, near):
        with near, socket.create_connection(self.target) as far:
            back = spawn(self.carry, far, near, self.responses)
            self.carry(near, far, self.requests)
            back.join()

    def carry(self, source, sink, is_open):
        def read():
            with suppress(OSError):
                while piece := source.recv(1 << 16):
                    pieces.put((time.monotonic() + self.delay, piece))
            pieces.put(None)

        pieces = queue.SimpleQueue()
        spawn(read)
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, piece in iter(pieces.get, None):
                time.sleep(max(0, due - time.monotonic()))
                is_open.wait()
                sink.sendall(piece)
        is_open.wait()
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def spawn(function, *args):
    def run():
        with suppress(OSError):
            function(*args)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread
