"""The client's methods that localize cameras, host anchors and extend their maps."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime

from anchorhold import _check, _floor, _hosting, _jpeg, _localization, _localize_request, _wire
from anchorhold._anchor_calls import AnchorCalls, RequestId, _written
from anchorhold._errors import FailedPrecondition
from anchorhold._floor import GivenFloor, Required
from anchorhold._format import has_format
from anchorhold._hosting import Axes, Frame, Hosted, HostProgress
from anchorhold._localization import Array, Camera, DescriptorKind, Localization, Transform
from anchorhold._types import (
    Accuracy,
    AnchorRef,
    Filter,
    Heights,
    LatLon,
    Link,
    LocalXY,
    NewAnchor,
    Pose,
)
from anchorhold.v1 import anchor_pb2, localization_service_pb2
from anchorhold.v1 import anchor_service_pb2 as pb


class LocalizationCalls(AnchorCalls):
    """A base class of `Client`. Hosting also creates and changes anchors."""

    def localize(
        self,
        keypoints: Array,
        descriptors: Array | None,
        camera: Camera,
        *,
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        gravity: Array | None = None,
        kind: DescriptorKind | None = None,
        pixel_offset: float | None = None,
        skip_ids: Iterable[AnchorRef] = (),
        omit_inliers: bool = False,
        floor: str | None = None,
    ) -> Localization:
        """Finds a camera's pose from what OpenCV's `detectAndCompute` returns. Needs NumPy.

        Args:
            keypoints: `cv2.KeyPoint`s, or an `[n x 2]` array of their `pt`.
            descriptors: `[n x 128]` SIFT or `[n x 32]` ORB descriptors.
            near: Roughly where the camera is, within `accuracy_m`. Anchors up to `range_m` (100 by
                default) farther away and within `heights` are searched.
            anchors: In place of `near`: up to 64 anchors to search.
            radio: In place of `near`: the ids that the device receives, as in `find_by_radio`.
            gravity: The direction in which things fall, in the camera's frame.
            kind: Needed only for SIFT that is not OpenCV's floats, such as COLMAP's `root_sift`.
            pixel_offset: Added to keypoints, so that the first pixel's center is (0.5, 0.5). The
                default suits OpenCV; pass 0 for COLMAP's keypoints.
            skip_ids: Up to 256 anchors that are not searched, such as those found already.
            omit_inliers: Leaves `inlier_keypoints` and `inlier_landmarks` empty, which are most of
                a response.
            floor: The floor that the camera is on. An anchor with a floor is trusted only on it.
        """
        request = _localization.request(near, anchors, radio, accuracy_m, range_m, heights)
        seen = _localization.observation(
            keypoints, descriptors, camera, kind, pixel_offset, gravity
        )
        request = _localize_request.complete(request, seen, filter, skip_ids, omit_inliers, floor)
        return self._localize(request)

    def localize_frame(
        self,
        frame: Frame,
        *,
        axes: Axes = "opencv",
        near: LatLon | LocalXY | None = None,
        anchors: Iterable[AnchorRef] | None = None,
        radio: Iterable[str] | None = None,
        accuracy_m: float = 20.0,
        range_m: float | None = None,
        heights: Heights | None = None,
        filter: Filter | None = None,
        skip_ids: Iterable[AnchorRef] = (),
        omit_inliers: bool = False,
        include_linked: bool = False,
        first_search_only: bool = False,
        linked_filter: Filter | None = None,
        floor: str | None = None,
    ) -> Localization:
        """As `localize`, for one tracked frame. `Resolver` does this for a whole session.

        `axes` is as in `host`. The results' `anchor_from_camera` has OpenCV's axes in any case.
        `include_linked` fills the result's `linked`, with the anchors that pass `linked_filter`.
        `first_search_only` makes a miss cheaper, for a frame that a larger one follows.
        """
        request = _localize_request.of_frame(
            *(frame, axes, near, anchors, radio, accuracy_m, range_m, heights),
            filter=filter,
            skip_ids=skip_ids,
            omit_inliers=omit_inliers,
            include_linked=include_linked,
            first_search_only=first_search_only,
            linked_filter=linked_filter,
            floor=floor,
        )
        return self._localize(request)

    def _localize(
        self, request: localization_service_pb2.LocalizeRequest, *, checks_floor: bool = False
    ) -> Localization:
        """A caller that `checks_floor` itself gets an answer before the cluster is finalized."""
        # Release 0.8.0 would ignore it, and trust the anchors of other floors.
        if request.floor and not has_format(self._calls.transport, _floor.FORMAT):
            if not checks_floor:
                raise FailedPrecondition(
                    "floor cannot be used until the upgrade is finalized: upgrade all nodes, then "
                    "run `anchorhold cluster finalize`",
                    code="FAILED_PRECONDITION",
                    reason="NOT_FINALIZED",
                )
            request.ClearField("floor")
        self._encode([request.observation])
        method, reply = "LocalizationService/Localize", localization_service_pb2.LocalizeResponse
        return _localization.read_response(self._calls.read(method, request, reply))

    def host(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        pose: Pose,
        *,
        floor: GivenFloor = Required.FLOOR,
        axes: Axes = "opencv",
        alias: str | None = None,
        tags: Sequence[str] = (),
        properties: Mapping[str, str] | None = None,
        accuracy: Accuracy | None = None,
        quality: float | None = None,
        expire_time: datetime | None = None,
        creator: str | None = None,
        audience: Sequence[str] = (),
        links: Sequence[Link] = (),
        request_id: RequestId = None,
        on_progress: Callable[[HostProgress], object] | None = None,
    ) -> Hosted:
        """Builds a map from 2 to 64 tracked frames, and creates an anchor with it. See `Capture`.

        Frames that give no map raise `InvalidArgument`, with a message that an app can show. Nobody
        sees the anchor before it has its map, and the same `request_id` creates no other.

        Args:
            tracking_from_anchor: Where the user put the anchor: a `Transform` or a 4 x 4 matrix.
            pose: Roughly where it is in the world. It and the rest are as in `create_anchor`. An
                orientation that is left out is set upright, if the frames have gravity.
            floor: Required: a name such as "3", or `None` outdoors and on a single level. It is
                stored as the tag `floor:3`, and resolvers then draw the anchor only on that floor.
            axes: Of the frames' cameras: `opengl` (y up, z backward) for ARKit, ARCore and WebXR.
                Their sessions have y up; in any other, give each frame its `gravity`.
        """
        origin = _hosting.transform("tracking_from_anchor", tracking_from_anchor)
        new = NewAnchor(
            pose,
            alias=alias,
            tags=_floor.tags_on(floor, tags),
            properties=properties,
            accuracy=accuracy,
            quality=quality,
            expire_time=expire_time,
            creator=creator,
            audience=_check.texts("audience", audience),
            links=_check.items("links", links),
        )
        build = _hosting.request(frames, origin, axes)
        request = _hosting.host_request(build, new, _check.request_id(request_id))
        self._encode(request.frames, on_progress)
        kind = localization_service_pb2.HostAnchorResponse
        reply = self._calls.write("LocalizationService/HostAnchor", request, kind)
        hosted = Hosted(_written(reply.anchor), _hosting.read_summary(reply.summary))
        hosted.summary.warnings.extend(_hosting.tilt_warnings(hosted.summary, hosted.anchor.pose))
        return hosted

    def _encode(
        self,
        frames: Sequence[localization_service_pb2.Observation],
        on_progress: Callable[[HostProgress], object] | None = None,
    ) -> None:
        report, size_bytes = on_progress or (lambda _: None), 0
        for count, seen in enumerate(frames):
            report(HostProgress("encoding", count, size_bytes))
            if seen.pixels or seen.jpeg:
                _jpeg.prepare(seen)
            size_bytes += seen.ByteSize()
        report(HostProgress("sending", len(frames), size_bytes))

    def extend_map(
        self,
        frames: Iterable[Frame],
        tracking_from_anchor: Transform | Array,
        anchor: AnchorRef,
        *,
        axes: Axes = "opencv",
    ) -> Hosted:
        """Adds the landmarks of a later visit to an anchor's map.

        `tracking_from_anchor` must come from a trusted result of this session: an error in it
        enters the map. Raises `EtagMismatch` if the anchor changes meanwhile.
        """
        origin = _hosting.transform("tracking_from_anchor", tracking_from_anchor)
        request = _hosting.request(frames, origin, axes)
        request.extend_anchor_id = _wire.anchor_id(anchor)
        self._encode(request.frames)
        kind = localization_service_pb2.BuildMapResponse
        built = self._calls.read("LocalizationService/BuildMap", request, kind)
        stored = self._set_extended_map(anchor, built, built.etag)
        return Hosted(_written(stored), _hosting.read_summary(built.summary))

    def _set_extended_map(
        self, anchor: AnchorRef, built: localization_service_pb2.BuildMapResponse, etag: str
    ) -> anchor_pb2.Anchor:
        request = _hosting.extension_request(_wire.anchor_id(anchor), built, etag)
        method = "AnchorService/SetFeatureMap"
        return self._calls.write(method, request, pb.SetFeatureMapResponse).anchor
