"""Poses of anchors relative to each other."""

from anchorhold import _hosting, _rigid, _wire
from anchorhold._localization import Array, Transform
from anchorhold._types import Anchor, AnchorRef, Link, LocalPose


def link(other: AnchorRef, other_pose: Transform | Array, at: Transform | Array) -> Link:
    """An entry for the `links` of an anchor that is at `at`.

    `other` is an anchor or its id, and `other_pose` is where it was hosted or resolved in the same
    session. Both poses are a `Transform` or a 4 x 4 matrix.
    """
    other_from_tracking = inverse(_hosting.transform("other_pose", other_pose))
    offset = compose(other_from_tracking, _hosting.transform("at", at))
    return Link(_wire.anchor_id(other), offset.position, offset.orientation)


def pose_by_link(anchor: Anchor, other: Anchor, other_pose: Transform) -> Transform | None:
    """The pose of `anchor`, if it links to `other` or `other` links to it."""
    if own := _offset(anchor, other.id):
        return compose(other_pose, own)
    others = _offset(other, anchor.id)
    return others and compose(other_pose, inverse(others))


def in_space(pose: LocalPose) -> Transform:
    return Transform((pose.x_m, pose.y_m, pose.z_m), pose.orientation)


def _offset(anchor: Anchor, to: str) -> Transform | None:
    offsets = (Transform(it.position, it.orientation) for it in anchor.links if it.anchor_id == to)
    return next(offsets, None)


def compose(a: Transform, b: Transform) -> Transform:
    (x, y, z), (dx, dy, dz) = a.position, _rigid.rotate(a.orientation, b.position)
    return Transform((x + dx, y + dy, z + dz), _rigid.multiply(a.orientation, b.orientation))


def inverse(pose: Transform) -> Transform:
    turn, (x, y, z) = _rigid.inverse(pose.orientation), pose.position
    return Transform(_rigid.rotate(turn, (-x, -y, -z)), turn)
