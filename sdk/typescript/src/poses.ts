// Rigid transforms, and links between anchors.

import type { Anchor, Link, LocalPose, Quaternion, RigidTransform, Vector3 } from "./api.gen.js";

/** A pose in the session's reference space, in meters. An `XRRigidTransform` is one. */
export interface XrPose {
  position: Vector3;
  orientation: Quaternion;
}

const ZERO: Vector3 = { x: 0, y: 0, z: 0 };
const IDENTITY: Quaternion = { ...ZERO, w: 1 };

/** A copy with plain fields: those of a `DOMPoint` are getters, and its position has a `w`. */
export function plain({ position: p, orientation: q }: XrPose): XrPose {
  return { position: { x: p.x, y: p.y, z: p.z }, orientation: { x: q.x, y: q.y, z: q.z, w: q.w } };
}

export function fromTransform({ position, orientation }: RigidTransform): XrPose {
  return plain({ position: position ?? ZERO, orientation: orientation ?? IDENTITY });
}

export function product(a: Quaternion, b: Quaternion): Quaternion {
  return {
    x: a.w * b.x + a.x * b.w + a.y * b.z - a.z * b.y,
    y: a.w * b.y - a.x * b.z + a.y * b.w + a.z * b.x,
    z: a.w * b.z + a.x * b.y - a.y * b.x + a.z * b.w,
    w: a.w * b.w - a.x * b.x - a.y * b.y - a.z * b.z,
  };
}

export function conjugate({ x, y, z, w }: Quaternion): Quaternion {
  return { x: -x, y: -y, z: -z, w };
}

export function rotate(turn: Quaternion, vector: Vector3): Vector3 {
  const { x, y, z } = product(product(turn, { x: vector.x, y: vector.y, z: vector.z, w: 0 }), conjugate(turn));
  return { x, y, z };
}

export function difference(a: Vector3, b: Vector3): Vector3 {
  return { x: a.x - b.x, y: a.y - b.y, z: a.z - b.z };
}

export function distance(a: Vector3, b: Vector3): number {
  return Math.hypot(a.x - b.x, a.y - b.y, a.z - b.z);
}

export function angleDeg(a: Quaternion, b: Quaternion): number {
  const { x, y, z, w } = product(conjugate(a), b);
  return (360 / Math.PI) * Math.atan2(Math.hypot(x, y, z), Math.abs(w));
}

/** The pose of an anchor in its local space, or in the frame of the anchor that it links to. */
export function fromOffset({ xM, yM, zM, orientation }: Link | LocalPose): XrPose {
  return { position: { x: xM, y: yM, z: zM }, orientation: orientation ?? IDENTITY };
}

export function compose(a: XrPose, b: XrPose): XrPose {
  const [{ x, y, z }, p] = [rotate(a.orientation, b.position), a.position];
  return { position: { x: p.x + x, y: p.y + y, z: p.z + z }, orientation: product(a.orientation, b.orientation) };
}

export function inverse(pose: XrPose): XrPose {
  const orientation = conjugate(pose.orientation);
  return { position: rotate(orientation, difference(ZERO, pose.position)), orientation };
}

/**
 * An entry for the `links` of an anchor that is at `at`. `other` is an anchor or its id, and `otherPose` is
 * where it was hosted or resolved in the same session.
 */
export function link(other: string | { id: string }, otherPose: XrPose, at: XrPose): Link {
  const { position: { x, y, z }, orientation } = compose(inverse(otherPose), at);
  return { anchorId: typeof other === "string" ? other : other.id, xM: x, yM: y, zM: z, orientation };
}

/** The pose of `anchor`, if it links to `other` or `other` links to it. */
export function poseByLink(anchor: Anchor, other: Anchor, otherPose: XrPose): XrPose | undefined {
  const [own, others] = [offset(anchor, other.id), offset(other, anchor.id)];
  return own ? compose(otherPose, own) : others && compose(otherPose, inverse(others));
}

function offset(from: Anchor, to: string): XrPose | undefined {
  // An app may ask for the pose of an anchor that it has not sent yet.
  const found = (from as Partial<Anchor>).links?.find(({ anchorId }) => anchorId === to);
  return found && fromOffset(found);
}
