// Hosting: build a map, create the anchor, give it the map.
//
// No anchor without a map may remain. The anchor is created with a near expiry, which the last step
// removes: so it also goes if the app is killed, or if its token may not delete.

import type { Anchor, MapSummary, Pose, Vector3 } from "./api.gen.js";
import type { Client } from "./client.js";
import { AnchorholdError } from "./error.js";
import { type Frame, observationOf, plain, upright, type XrPose } from "./frames.js";
import type { CallOptions, Init } from "./transport.js";

/** The result of `Client.host`. */
export interface Hosted {
  anchor: Anchor;
  /** How good the map is. Show its `warnings` to the user. */
  summary: MapSummary;
}

/** How long an anchor whose hosting was not finished stays. */
const UNFINISHED_MS = 15 * 60_000;
const CLEANUP_MS = 5000;

function turnedUpright(pose: Init<Pose> | undefined, gravity: Vector3 | undefined): Init<Pose> | undefined {
  if (!pose || !gravity) return pose;
  if (pose.geo) return { geo: { ...pose.geo, orientation: pose.geo.orientation ?? upright(gravity) } };
  return pose.local ? { local: { ...pose.local, orientation: pose.local.orientation ?? upright(gravity) } } : pose;
}

export async function host(client: Client, frames: Frame[], at: XrPose, anchor: Init<Anchor>, options: CallOptions): Promise<Hosted> {
  const request = { frames: frames.map(observationOf), trackingFromAnchor: plain(at) };
  const { featureMap, summary } = await client.call("BuildMap", request, options);
  options.signal?.throwIfAborted();
  const wanted = { ...anchor, pose: turnedUpright(anchor.pose, summary?.gravity) };
  // Not canceled: only its answer names the anchor.
  const create = (expireTime: string | undefined): Promise<Anchor> =>
    client.createAnchor({ ...wanted, expireTime }, { timeoutMs: options.timeoutMs });
  const soon = new Date(Date.now() + UNFINISHED_MS);
  // A contributor could not bring the expiry forward again.
  const first = anchor.expireTime && new Date(anchor.expireTime) < soon ? anchor.expireTime : soon.toISOString();
  const { id } = await create(first).catch((error: unknown) => {
    // The device's clock is far behind.
    if (error instanceof AnchorholdError && error.reason === "ALREADY_EXPIRED") return create(anchor.expireTime);
    throw error;
  });
  try {
    await client.call("SetFeatureMap", { id, featureMap }, options);
    const finished = await client.updateAnchor({ id, expireTime: anchor.expireTime }, ["expire_time"], options);
    return { anchor: finished, summary: summary as MapSummary };
  } catch (error) {
    await client.deleteAnchor(id, { timeoutMs: CLEANUP_MS }).catch(() => {
      if (error instanceof AnchorholdError) error.metadata.anchor_id = id;
    });
    throw error;
  }
}
