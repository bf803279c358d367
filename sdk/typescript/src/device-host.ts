// Builds a map on the device.

import type { BuildMapResponse, FeatureMap, MapSummary } from "./api.gen.js";
import type { WriteOptions } from "./client.js";
import { type Answer, checked, type DeviceModule, exchange } from "./device-module.js";
import type { AnchorToHost } from "./floor.js";
import { type AnyFrame, copyToSend } from "./frames.js";
import { plain, type XrPose } from "./poses.js";
import { wholeObservation } from "./session.js";

export interface BuildOptions extends WriteOptions {
  /** The share of the device's work that is done, from 0 to 1. The upload follows. It is not called if a node builds the map. */
  onProgress?: ((share: number) => void) | undefined;
}

/** A map that is built and not yet sent. It is plain JSON, so an app can keep it. */
export interface BuiltMap {
  featureMap: FeatureMap;
  /** How good the map is. Show its `warnings` to the user. */
  summary: MapSummary;
  /** Makes all attempts to send it create one anchor. */
  requestId: string;
  /** `hostMap` takes only its pose and accuracy, in place of the given ones. Set it before the map is kept, or the first attempt does. */
  anchor?: AnchorToHost | undefined;
  /** The request id that `anchor` was sent with. With another `requestId`, `hostMap` replaces `anchor`. */
  anchorRequestId?: string | undefined;
}

/** Copies the images at once. */
export function buildRequest(frames: AnyFrame[], at: XrPose): object {
  return { frames: frames.map((frame) => wholeObservation(copyToSend(frame))), trackingFromAnchor: plain(at) };
}

/** In an instance of its own: resolvers go on meanwhile, and its memory, which never shrinks, ends with it. */
export async function build(module: DeviceModule, request: object, featureMap: FeatureMap | undefined, options: BuildOptions): Promise<BuildMapResponse> {
  const instance = module.start();
  try {
    for (let fields: object = { request, featureMap }; ; fields = {}) {
      options.signal?.throwIfAborted();
      const { response, progress = 0 } = checked(await exchange<Answer<BuildMapResponse>>(instance, "build_step", fields));
      options.onProgress?.(progress);
      if (response) return response;
    }
  } finally {
    instance.close();
  }
}
