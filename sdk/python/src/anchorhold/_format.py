"""Which data format a cluster is finalized for."""

import re

from anchorhold._transport import Call, Transport
from anchorhold.admin.v1.cluster_service_pb2 import GetServerInfoRequest, GetServerInfoResponse


def has_format(transport: Transport, format: int) -> bool:
    """As `Client.has_format`."""
    if transport.cluster.format < format:
        method, request = "ClusterService/GetServerInfo", GetServerInfoRequest()
        info = Call(transport).unary(method, request, GetServerInfoResponse, "admin.v1")
        listed = (re.fullmatch(r"format-(\d+)", feature) for feature in info.features)
        formats = [int(it[1]) for it in listed if it]
        transport.cluster.format = max([transport.cluster.format, *formats])
    return format <= transport.cluster.format
