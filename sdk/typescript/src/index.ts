// Client for Anchorhold, a distributed store of spatial anchors. Start with `Client`.

export type * from "./api.gen.js";
export { fromBase64, toBase64 } from "./base64.js";
export { Client, type WriteOptions } from "./client.js";
export { AnchorholdError } from "./error.js";
export {
  type Frame, frameFromView, type Intrinsics, intrinsicsFromProjection, type PhoneOrientation, shrink, type XrCameraView, type XrPose,
} from "./frames.js";
export type { Hosted } from "./host.js";
export { grayFromRgba } from "./pixels.js";
export type { Resolved, Resolver, ResolverQuery } from "./resolver.js";
export { type CallOptions, type ClientOptions, type Init, sleep } from "./transport.js";
