// What became of a photo: the image with the anchor marked in it, and the camera or the reasons for finding none.

import { DescriptorKind, type LocalizedAnchor } from "../../gen/anchorhold/v1/localization_service_pb.js";
import { sentence } from "../api.js";
import { el, facts, withAttributes } from "../dom.js";
import { thousands } from "../format.js";
import { kindName, position } from "./details.js";
import { type DrawnCamera, originIn, svg, type Xy, xyzOf } from "./scene.js";
import type { Found } from "./search.js";

type Photo = NonNullable<Found["photo"]>;

const NEEDS_FLOOR = "like floors look the same. Search for the photo's floor, as by tag:floor:3, and choose the photo again";

/** `localized` is the result for the selected anchor. */
export function photoResult({ preview: { url, size }, misses }: Photo, localized: LocalizedAnchor | undefined): HTMLElement {
  const at = localized && anchorPixel(localized);
  const image = svg("svg", { viewBox: `0 0 ${size.join(" ")}`, role: "img", "aria-label": "The photo" },
    svg("image", { href: url, width: size[0], height: size[1] }),
    ...(at ? ["circle.halo", "circle"].map((tag) => svg(tag, { cx: at[0], cy: at[1], r: Math.max(...size) / 36 })) : []));
  const reasons = misses.map(({ id, text }) => (
    el("li", id !== "" && withAttributes(el("a", `…${id.slice(-12)}`), { href: `#anchor=${id}` }), id !== "" && ": ", text)
  ));
  return el("div.photo", image, localized && cameraFacts(localized, size), reasons.length > 0 && el("ul.misses", ...reasons));
}

export function drawnCamera({ anchorFromCamera, focalLengthPx }: LocalizedAnchor, [width]: Xy): DrawnCamera {
  return { at: xyzOf(anchorFromCamera?.position), orientation: anchorFromCamera?.orientation, halfWidth: width / 2 / focalLengthPx };
}

function cameraFacts(localized: LocalizedAnchor, [width]: Xy): HTMLElement {
  const { anchorFromCamera, cameraPose, trusted, inlierKeypoints, rmsErrorPx, focalLengthPx, descriptorKind } = localized;
  const warning = localized.needsFloor ? NEEDS_FLOOR : localized.warning;
  const at = xyzOf(anchorFromCamera?.position);
  return facts([
    ["Pose", trusted ? el("strong.good", "Trusted") : el("span", el("strong.warn", "Not trusted. "), warning !== "" && sentence(warning))],
    ["Camera", `${Math.hypot(...at).toFixed(2)} m from the anchor, at ${at.map((it) => it.toFixed(2)).join(", ")} in its frame`],
    ...position(cameraPose),
    ["Found by", descriptorKind !== DescriptorKind.UNSPECIFIED && kindName(descriptorKind)],
    ["Inliers", `${thousands(inlierKeypoints.length)}, with an error of ${rmsErrorPx.toFixed(1)} px`],
    ["View", `${Math.round((360 / Math.PI) * Math.atan(width / 2 / focalLengthPx))}° wide`],
  ]);
}

/** Unset if the anchor is behind the camera. */
function anchorPixel({ anchorFromCamera, focalLengthPx, principalPointPx: [cx = 0, cy = 0] }: LocalizedAnchor): Xy | undefined {
  const [x, y, z] = originIn(xyzOf(anchorFromCamera?.position), anchorFromCamera?.orientation);
  return z > 0 ? [cx + (focalLengthPx * x) / z, cy + (focalLengthPx * y) / z] : undefined;
}
