// What a resolver does differently if it has a device. An app without one does not get this code.
//
// Invariant: no call to a node keeps the device from correcting the anchors whose maps it holds.

import type { LocalizeResponse, Observation } from "./api.gen.js";
import type { Device } from "./device.js";
import { type Answer, checked } from "./device-module.js";
import type { Found } from "./found.js";
import { type AnyFrame, bareObservation, checkedCopy, SHRUNK_SIDE_PX, shrunkCamera, sideToSend } from "./frames.js";
import type { XrPose } from "./poses.js";
import { IDS_MAX, type Question, Resolver, type ResolverQuery, SMALL_SIDE_PX } from "./resolver.js";
import type { Plan } from "./schedule.js";
import { wholeObservation } from "./session.js";
import type { Resolved } from "./track.js";
import type { CallOptions, Init } from "./transport.js";

/** Anchors whose maps the device holds are corrected this often. */
const FOLLOW_INTERVAL_S = 1;
/** The same while a result contradicts a drawn pose. */
const CONFIRM_INTERVAL_S = 0.5;
/** How long `add` waits for a node if the device follows an anchor, and if it only holds maps. */
const FOLLOWING_WAIT_MS = 500;
const HOLDING_WAIT_MS = 5000;
/** A larger frame would not fit a message to the module. */
const MODULE_SIDE_PX_MAX = 4096;

export class DeviceResolver extends Resolver {
  private readonly device = this.options.device as Device;
  private status = this.device.status;
  /** Of the last frame that was localized for the anchors that are found. */
  private lastTimeS = -Infinity;
  private isCorrecting = false;
  /** Whether the frame in flight has gone to a node, and what is called when it does. */
  private hasAskedNode = false;
  private onNode: (() => void) | undefined;

  override wants(pose: XrPose): boolean {
    return super.wants(pose) || this.duePrior() !== undefined;
  }

  override async add(frame: AnyFrame, options?: CallOptions): Promise<Resolved[]> {
    const plan = this.plan(frame.pose);
    const prior = plan ? undefined : this.duePrior();
    if (prior || (plan && (!plan.isSearch || plan.isRefresh))) this.lastTimeS = this.timeS();
    if (plan) await this.run(plan, frame, options);
    if (prior) await this.correct(frame, prior, options?.signal);
    return this.anchors;
  }

  protected override plan(pose: XrPose): Plan | undefined {
    const [before, now] = [this.status, (this.status = this.device.status)];
    if (now.clears > before.clears) this.reset();
    if (now.news !== before.news) this.state.schedule.ask();
    return this.isCorrecting ? undefined : super.plan(pose);
  }

  /** With maps on the device, a slow call to a node goes on after this has returned, and its failure is in `device.error`. */
  protected override async run(plan: Plan, frame: AnyFrame, options: CallOptions | undefined): Promise<void> {
    [this.hasAskedNode, this.onNode] = [false, undefined];
    if (!this.device.canReplaceNode) return super.run(plan, frame, options);
    const waitMs = this.followedIds().length > 0 ? FOLLOWING_WAIT_MS : HOLDING_WAIT_MS;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise((resolve) => (this.onNode = () => (timer ??= setTimeout(resolve, waitMs))));
    const sent = super.run(plan, frame, options).catch((error: unknown) => {
      if (timer === undefined || options?.signal?.aborted) throw error;
      this.device.noteError(error);
    });
    await (this.options.searchIntervalMs === 0 ? sent : Promise.race([sent, late])).finally(() => clearTimeout(timer));
  }

  protected override copy(frame: AnyFrame): Promise<AnyFrame> {
    return this.shrink(checkedCopy(frame, MODULE_SIDE_PX_MAX), SHRUNK_SIDE_PX);
  }

  /** In the worker: on a page's main thread it would take longer than a display frame. */
  protected override async shrink(frame: AnyFrame, longerSidePx: number): Promise<AnyFrame> {
    const [camera, step] = shrunkCamera(frame.camera, sideToSend(frame.camera, longerSidePx));
    if (!frame.pixels || step <= 1) return frame;
    const reply = await this.device.exchange<Answer>("shrink", { width: frame.camera.width, step, size: [camera.width, camera.height] }, frame.pixels);
    checked(reply);
    return { ...frame, camera, pixels: reply[1], jpeg: undefined };
  }

  protected override async ask(question: Question, frame: AnyFrame, options: CallOptions): Promise<LocalizeResponse> {
    const { device } = this;
    if (device.mode === "keypoints") {
      const { response } = await device.call<Observation>("extract", { request: withoutPixels(frame) }, frame.pixels);
      return super.ask(question, frame, options, response ?? {});
    }
    const wanted = question.isSearch && !this.resting ? "always" : "if_maps_lack";
    const own = await this.onDevice(question.query, frame, device.status.mayReachNode ? wanted : "never");
    if (own) return own;
    if (device.mode !== "follow") throw new TypeError("the device module gave no response");
    const { clears } = this.status;
    this.noteNodeCall();
    const response = await super.ask(question, frame, options);
    const ids = response.anchors.flatMap(({ anchor, trusted }) => (anchor && trusted && !device.hasMap(anchor.id) ? [anchor.id] : []));
    if (ids.length > 0) void device.fetch({ anchors: { ids }, linkedFilter: this.query.linkedFilter }, clears);
    return response;
  }

  protected override async read(ids: string[], found: Found, options: CallOptions): Promise<void> {
    const { anchors, mode, status } = this.device;
    const others = ids.filter((id) => !anchors.has(id));
    const held = ids.flatMap((id) => anchors.get(id) ?? []).map((anchor) => ({ id: anchor.id, anchor }));
    found.update([...held, ...(mode === "local" ? others.map((id) => ({ id, error: { reason: "ANCHOR_NOT_FOUND" } })) : [])]);
    if (others.length === 0 || !status.mayReachNode) return;
    this.noteNodeCall();
    await super.read(others, found, options);
  }

  private noteNodeCall(): void {
    this.hasAskedNode = true;
    this.onNode?.();
  }

  private followedIds(): string[] {
    return [...this.state.found.tracks.keys()].filter((id) => this.device.hasMap(id)).slice(0, IDS_MAX);
  }

  /** What the device is to localize now, between the frames of the schedule. While nodes are slow or fail, it is the whole query. */
  private duePrior(): ResolverQuery | undefined {
    const { inFlight, found, schedule } = this.state;
    if (this.device.mode === "keypoints" || this.isCorrecting || (inFlight && !this.hasAskedNode)) return undefined;
    const intervalS = [...found.tracks.values()].some((it) => it.doubted) ? CONFIRM_INTERVAL_S : FOLLOW_INTERVAL_S;
    if (this.timeS() - this.lastTimeS < intervalS) return undefined;
    if ((inFlight || schedule.isFailing) && this.device.canReplaceNode) return {};
    const ids = this.followedIds();
    return ids.length > 0 ? { anchors: { ids }, position: undefined, radio: undefined } : undefined;
  }

  private async correct(frame: AnyFrame, prior: ResolverQuery, signal: AbortSignal | undefined): Promise<void> {
    const [copy, state, { search }] = [this.copy(frame), this.state, this.state];
    const query = { ...this.query, ...prior, floor: state.found.floor.name, omitInliers: true, includeLinked: this.query.includeLinked ?? true };
    this.isCorrecting = true;
    try {
      const small = await this.shrink(this.keep(await copy, state), SMALL_SIDE_PX);
      const response = await search.exchange(this.lastTimeS, (carried) => this.onDevice({ ...query, ...carried }, small, "never"));
      signal?.throwIfAborted();
      const outcome = response && state.found.keep(response, small.pose);
      if (outcome && (outcome.hasJumped || outcome.hasAdded)) this.refresh();
    } finally {
      this.isCorrecting = false;
    }
  }

  /** Unset if a node should answer. */
  private async onDevice(query: object, frame: AnyFrame, fallback: string): Promise<LocalizeResponse | undefined> {
    const request = { ...query, observation: withoutPixels(frame) };
    const { response, lack } = await this.device.call<LocalizeResponse>("localize", { request, fallback }, frame.pixels);
    this.device.noteLack(lack);
    return response;
  }
}

/** Pixels follow the header as they are. */
function withoutPixels(frame: AnyFrame): Init<Observation> {
  return frame.pixels ? bareObservation(frame) : wholeObservation(frame);
}
