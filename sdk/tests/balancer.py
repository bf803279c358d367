"""A TCP balancer on loopback that hands connections to nodes in turn, and never checks them."""

import contextlib
import itertools
import socket
import socketserver
import threading
import time
from collections.abc import Iterable
from select import select


class Relay(socketserver.BaseRequestHandler):
    server: "Balancer"

    def handle(self) -> None:
        balancer, client = self.server, self.request
        with balancer.lock:
            number, (host, port) = len(balancer.clients), next(balancer.nodes).split(":")
            balancer.clients.append(client)
        with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as node:
            while True:
                for source in select([node, client], [], [])[0]:
                    if not (piece := source.recv(4096)):
                        return
                    if source is client:
                        balancer.upload(len(piece))
                    if number >= balancer.frozen_below:
                        (client if source is node else node).sendall(piece)


class Balancer(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, nodes: Iterable[str], bytes_per_s: float = float("inf")) -> None:
        super().__init__(("127.0.0.1", 0), Relay)
        self.url = f"https://127.0.0.1:{self.server_address[1]}"
        self.nodes, self.bytes_per_s = itertools.cycle(nodes), bytes_per_s
        self.lock = threading.Lock()
        self.clients: list[socket.socket] = []
        self.frozen_below = self.bytes_up = 0
        self.free_at = 0.0
        threading.Thread(target=self.serve_forever, args=[0.05]).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        for client in self.clients:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)
        self.server_close()

    def freeze(self, new_connections: int) -> None:
        """The open connections and so many new ones deliver nothing, as at a frozen node."""
        self.frozen_below = len(self.clients) + new_connections

    def upload(self, size_bytes: int) -> None:
        """Waits for the uplink, which all connections share."""
        with self.lock:
            now = time.monotonic()
            self.bytes_up += size_bytes
            self.free_at = due = max(self.free_at, now) + size_bytes / self.bytes_per_s
        time.sleep(due - now)
