// Client for Anchorhold, a distributed store of spatial anchors. Start with `Client`.

export { AnchoredSpace, type PlatformAnchor } from "./anchored-space.js";
export type * from "./api.gen.js";
export { fromBase64, toBase64 } from "./base64.js";
export { CameraReader } from "./camera-reader.js";
export { Capture, type CaptureHint, type CaptureOptions } from "./capture.js";
export { Client, type WriteOptions } from "./client.js";
export type { CountPage, Counts } from "./count.js";
export { Device, type DeviceMode, type DeviceOptions, type Downloaded, type DownloadOptions, type MapState, type MapStore } from "./device.js";
export type { BuildOptions, BuiltMap } from "./device-host.js";
export type { DeviceModule, ModuleInstance } from "./device-module.js";
export { AnchorholdError } from "./error.js";
export type { AnchorToHost } from "./floor.js";
export type { Linked } from "./found.js";
export {
  type AnyFrame, type Frame, frameFromView, type Intrinsics, intrinsicsFromProjection, type JpegFrame, type PhoneOrientation, shrink,
  type XrCameraView,
} from "./frames.js";
export { along, inside, type ShapeOptions } from "./geojson.js";
export type { ExtendOptions, Hosted, HostOptions, HostProgress } from "./host.js";
export { type JpegEncoder, toJpeg } from "./jpeg.js";
export type { Mirror, MirrorQuery } from "./mirror.js";
export { grayFromRgba } from "./pixels.js";
export { link, type XrPose } from "./poses.js";
export type { Resolver, ResolverOptions, ResolverQuery } from "./resolver.js";
export type { ResolverHint } from "./search.js";
export type { Resolved } from "./track.js";
export { type CallOptions, type ClientOptions, type Init, sleep } from "./transport.js";
