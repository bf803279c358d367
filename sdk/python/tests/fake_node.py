"""A gRPC server on loopback that answers from a script, for faults that a cluster rarely shows."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import grpc
from google.rpc import error_details_pb2, status_pb2

from anchorhold.admin.v1 import cluster_service_pb2
from anchorhold.v1 import anchor_service_pb2, localization_service_pb2, watch_service_pb2

HANG = object()
"""A step that answers only when the caller has given up."""


@dataclass
class Fail:
    """A step that fails the call. Without a reason it is like a broken connection."""

    code: str
    reason: str = ""
    metadata: dict[str, str] = field(default_factory=dict)
    retry_after_s: float = 0.0
    message: str = "as scripted"

    def abort(self, context: Any) -> None:
        status = status_pb2.Status()
        if self.reason:
            status.details.add().Pack(
                error_details_pb2.ErrorInfo(
                    reason=self.reason, domain="anchorhold.dev", metadata=self.metadata
                )
            )
        if self.retry_after_s:
            retry = error_details_pb2.RetryInfo(retry_delay=timedelta(seconds=self.retry_after_s))
            status.details.add().Pack(retry)
        context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
        context.abort(grpc.StatusCode[self.code], self.message)


class FakeNode(grpc.GenericRpcHandler):
    """Each call takes the next step, and the last one repeats.

    A list of steps is a stream, and a function makes the step from the request.
    """

    def __init__(self, *script: Any) -> None:
        self.script = list(script)
        self.timeouts_s: list[float] = []
        self.peers: list[str] = []
        self.requests: list[Any] = []
        self.credentials: list[str] = []
        self.cluster = "one"
        self._server = grpc.server(ThreadPoolExecutor(4), handlers=[self])
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(0).wait()

    def service(self, details: Any) -> Any:
        method = details.method.rpartition("/")[2]
        modules = {"Watch": watch_service_pb2, "Localize": localization_service_pb2}
        modules |= {"HostAnchor": localization_service_pb2, "GetServerInfo": cluster_service_pb2}
        module = modules.get(method, anchor_service_pb2)

        def answer(body: bytes, context: Any) -> Any:
            meant = dict(context.invocation_metadata()).get("anchorhold-cluster-id", self.cluster)
            if meant != self.cluster:
                Fail("UNAVAILABLE", "WRONG_CLUSTER", {"cluster_id": self.cluster}).abort(context)
            context.send_initial_metadata([("anchorhold-cluster-id", self.cluster)])
            if method == "Check":
                yield b""
                return
            self.timeouts_s.append(context.time_remaining())
            self.peers.append(context.peer())
            self.requests.append(getattr(module, method + "Request").FromString(body))
            self.credentials.append(dict(context.invocation_metadata())["authorization"])
            steps = self.script.pop(0) if len(self.script) > 1 else self.script[0]
            steps = steps(self.requests[-1]) if callable(steps) else steps
            for step in steps if isinstance(steps, list) else [steps]:
                if isinstance(step, Fail):
                    step.abort(context)
                elif step is HANG:
                    ended = threading.Event()
                    if context.add_callback(ended.set):
                        ended.wait()
                else:
                    yield step.SerializeToString()

        return grpc.unary_stream_rpc_method_handler(answer)
