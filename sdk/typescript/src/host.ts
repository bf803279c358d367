// Hosts anchors and extends their maps.

import type { Anchor, BuildMapResponse, MapSummary, Observation } from "./api.gen.js";
import type { Client, WriteOptions } from "./client.js";
import { anchorOf } from "./error.js";
import { type AnchorToHost, withFloorTag } from "./floor.js";
import { type AnyFrame, copyToSend } from "./frames.js";
import { plain, type XrPose } from "./poses.js";
import type { CallOptions, Init } from "./transport.js";

/** How far hosting is. `fetch` tells nothing about an upload, so `sending` is reported once. */
export interface HostProgress {
  /** `sending` includes the node's work on the map. */
  stage: "encoding" | "sending";
  /** The frames that are encoded so far. */
  frames: number;
  /** The size of their images, which is about that of the upload. */
  bytes: number;
}

export interface ExtendOptions extends CallOptions {
  onProgress?: ((progress: HostProgress) => void) | undefined;
}

export interface HostOptions extends WriteOptions, ExtendOptions {}

/** The result of `Client.host` and `Client.extendMap`. */
export interface Hosted {
  anchor: Anchor;
  /** How good the map is. Show its `warnings` to the user. */
  summary: MapSummary;
}

/** Copies the images at once, and encodes them. */
async function encode(client: Client, given: AnyFrame[], onProgress: ExtendOptions["onProgress"]): Promise<Init<Observation>[]> {
  const copies = given.map(copyToSend);
  const frames: Init<Observation>[] = [];
  let bytes = 0;
  for (const copy of copies) {
    onProgress?.({ stage: "encoding", frames: frames.length, bytes });
    const observation = await client.observation(copy);
    frames.push(observation);
    bytes += ((observation.jpeg ?? observation.pixels ?? "").length * 3) / 4;
  }
  onProgress?.({ stage: "sending", frames: frames.length, bytes });
  return frames;
}

export async function extendMap(
  client: Client, given: AnyFrame[], at: XrPose, id: string, { onProgress, ...options }: ExtendOptions,
): Promise<Hosted> {
  if (!id) throw new RangeError("name the anchor whose map is extended");
  const trackingFromAnchor = plain(at);
  const frames = await encode(client, given, onProgress);
  return storeExtendedMap(client, id, await client.call("BuildMap", { frames, trackingFromAnchor, extendAnchorId: id }, options), options);
}

/** Replaces the map of an anchor that still has `built.etag`. */
export async function storeExtendedMap(client: Client, id: string, built: BuildMapResponse, options: CallOptions): Promise<Hosted> {
  const [{ featureMap, etag }, summary] = [built, built.summary as MapSummary];
  const quality = { landmarks: summary.landmarks, viewArcDeg: Math.round(summary.viewArcDeg) };
  return { anchor: anchorOf(await client.call("SetFeatureMap", { id, featureMap, etag, ...quality }, options)), summary };
}

export async function host(
  client: Client, given: AnyFrame[], at: XrPose, wanted: AnchorToHost, { requestId, onProgress, ...options }: HostOptions,
): Promise<Hosted> {
  const [anchor, trackingFromAnchor] = [withFloorTag(wanted), plain(at)];
  const frames = await encode(client, given, onProgress);
  const response = await client.call("HostAnchor", { anchor, frames, trackingFromAnchor, requestId }, options);
  return { anchor: anchorOf(response), summary: response.summary as MapSummary };
}
