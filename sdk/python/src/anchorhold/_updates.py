"""Updates and upserts, and their requests."""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import NamedTuple

from anchorhold import _check, _wire
from anchorhold._types import UNSET_ORIENTATION, Accuracy, Anchor, AnchorRef, Link, NewAnchor, Pose
from anchorhold._wire import Keep
from anchorhold.v1 import anchor_service_pb2 as pb


@dataclass(frozen=True)
class AnchorUpdate:
    """An item of `Client.update_anchors`, with the arguments of `Client.update_anchor`."""

    anchor: AnchorRef
    _: KW_ONLY
    pose: Pose | Keep = Keep.KEEP
    position: Pose | None = None
    tags: Sequence[str] | Keep = Keep.KEEP
    properties: Mapping[str, str] | Keep = Keep.KEEP
    merge_properties: Mapping[str, str | None] | None = None
    accuracy: Accuracy | None | Keep = Keep.KEEP
    quality: float | None | Keep = Keep.KEEP
    expire_time: datetime | None | Keep = Keep.KEEP
    audience: Sequence[str] | Keep = Keep.KEEP
    links: Sequence[Link] | Keep = Keep.KEEP
    etag: str | None = None


class Upserted(NamedTuple):
    """The anchor after an upsert, and whether the upsert created it."""

    anchor: Anchor
    created: bool


def update_request(update: AnchorUpdate) -> pb.UpdateAnchorRequest:
    _check.instance("each of updates", update, AnchorUpdate)
    pose, position = update.pose, update.position
    if position is not None and not isinstance(pose, Keep):
        raise ValueError("pass pose or position, not both")
    if isinstance(pose, Pose) and pose.orientation is UNSET_ORIENTATION:
        position = pose
    change, paths = _wire.update(
        position or pose,
        update.tags,
        update.properties,
        update.merge_properties,
        update.accuracy,
        update.quality,
        update.expire_time,
        update.audience,
        update.links,
    )
    if position is not None:
        paths[:1] = _wire.position_paths(position)
    change.id, change.etag = _wire.anchor_id(update.anchor), _check.etag(update.etag)
    return pb.UpdateAnchorRequest(anchor=change, update_mask={"paths": paths})


def upsert_request(anchor: NewAnchor, paths: Sequence[str]) -> pb.UpdateAnchorRequest:
    fields = _wire.anchor_fields(anchor)
    if not fields["alias"]:
        raise ValueError("an upsert needs an anchor with an alias")
    if anchor.pose.orientation is UNSET_ORIENTATION:
        # The node then keeps the stored orientation.
        (frame,) = fields["pose"].values()
        del frame["orientation"]
    return pb.UpdateAnchorRequest(
        anchor=fields, update_mask={"paths": _check.texts("paths", paths)}, allow_missing=True
    )
