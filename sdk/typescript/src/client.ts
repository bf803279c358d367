import type {
  Anchor, CountAnchorsRequest, ListAnchorsRequest, ListAnchorsResponse, LocatedAnchor, LocateRequest, Methods, Observation, WatchRequest,
  WatchResponse,
} from "./api.gen.js";
import { toBase64 } from "./base64.js";
import { addPage, type CountPage, type Counts } from "./count.js";
import { anchorOf } from "./error.js";
import type { AnchorToHost } from "./floor.js";
import { type AnyFrame, bareObservation } from "./frames.js";
import { extendMap, type ExtendOptions, host, type Hosted, type HostOptions } from "./host.js";
import { builtInEncoder, type JpegEncoder, toJpeg } from "./jpeg.js";
import { Mirror, type MirrorQuery } from "./mirror.js";
import type { XrPose } from "./poses.js";
import { Resolver, type ResolverOptions, type ResolverQuery } from "./resolver.js";
import { type CallOptions, type ClientOptions, type Init, Transport } from "./transport.js";
import { watch } from "./watch.js";

export interface WriteOptions extends CallOptions {
  /** A UUID, only for repeating a write after `outcomeUnknown` or a crash. */
  requestId?: string | undefined;
}

/**
 * A client of one cluster. A call is retried on other nodes until its timeout, and a write takes effect once
 * however often it is sent. Failed calls reject with an `AnchorholdError`.
 *
 * Every `id` may be `alias:` followed by an anchor's alias.
 */
export class Client {
  private readonly transport: Transport;
  private readonly encoder: JpegEncoder | undefined;

  constructor(options: ClientOptions) {
    this.transport = new Transport(options);
    this.encoder = options.encodeJpeg ?? builtInEncoder();
  }

  /** Calls any unary method. A write without a `requestId` gets one. */
  call<Name extends Exclude<keyof Methods, "Watch">>(
    method: Name, request: Init<Methods[Name][0]>, options: CallOptions = {},
  ): Promise<Methods[Name][1]> {
    return this.transport.unary(method, request, options) as Promise<Methods[Name][1]>;
  }

  async createAnchor(anchor: Init<Anchor>, options: WriteOptions = {}): Promise<Anchor> {
    return anchorOf(await this.call("CreateAnchor", { anchor, requestId: options.requestId }, options));
  }

  async getAnchor(id: string, options?: CallOptions): Promise<Anchor> {
    return anchorOf(await this.call("GetAnchor", { id }, options));
  }

  /**
   * Replaces the parts that `paths` names, such as `expire_time` or `properties.floor`; by default those that
   * are set. If `anchor` has an `etag`, the call fails with ETAG_MISMATCH when the anchor has changed since.
   */
  async updateAnchor(anchor: Init<Anchor>, paths?: string[], options: WriteOptions = {}): Promise<Anchor> {
    const request = { anchor, updateMask: paths && { paths }, requestId: options.requestId };
    return anchorOf(await this.call("UpdateAnchor", request, options));
  }

  /**
   * Updates the anchor that has `anchor.alias` as `updateAnchor` does, or creates `anchor` if none has. `anchor` needs a pose,
   * and has no id. It needs a finalized cluster. For many anchors, call `BatchUpdateAnchors`.
   */
  async upsertAnchor(anchor: Init<Anchor>, paths?: string[], options: WriteOptions = {}): Promise<{ anchor: Anchor; created: boolean }> {
    const request = { anchor, updateMask: paths && { paths }, allowMissing: true, requestId: options.requestId };
    const response = await this.call("UpdateAnchor", request, options);
    return { anchor: anchorOf(response), created: response.created === true };
  }

  async deleteAnchor(id: string, options: WriteOptions & { etag?: string } = {}): Promise<void> {
    await this.call("DeleteAnchor", { id, etag: options.etag, requestId: options.requestId }, options);
  }

  /** Yields the matching anchors in id order or by `orderBy`, and fetches pages as they are needed. */
  async *listAnchors(request: Init<ListAnchorsRequest> = {}, options?: CallOptions): AsyncGenerator<Anchor, void> {
    let pageToken = request.pageToken;
    do {
      const page = await this.call("ListAnchors", { ...request, pageToken }, options);
      yield* page.anchors;
      // An empty page is not the end.
      pageToken = page.nextPageToken;
    } while (pageToken);
  }

  /**
   * One page of `listAnchors`. Any client can go on from its `nextPageToken`: pass that as `pageToken` of the same request.
   * A page may be short or empty, and only an empty token is the end.
   */
  listAnchorsPage(request: Init<ListAnchorsRequest> = {}, options?: CallOptions): Promise<ListAnchorsResponse> {
    return this.call("ListAnchors", request, options);
  }

  /** Counts the matching anchors through all pages: in all, and by `groupBy` or `tileZoom`. */
  async countAnchors(request: Init<CountAnchorsRequest> = {}, options?: CallOptions): Promise<Counts> {
    const counts: Counts = { count: 0, groups: new Map() };
    let pageToken = request.pageToken;
    do {
      const page = await this.call("CountAnchors", { ...request, pageToken }, options);
      addPage(counts, page);
      pageToken = page.nextPageToken;
    } while (pageToken);
    return counts;
  }

  /** One page of `countAnchors`, with a token as in `listAnchorsPage`. A group can be on several pages, so add them up. */
  async countAnchorsPage(request: Init<CountAnchorsRequest> = {}, options?: CallOptions): Promise<CountPage> {
    const page = await this.call("CountAnchors", request, options);
    const counts: CountPage = { count: 0, groups: new Map(), nextPageToken: page.nextPageToken };
    addPage(counts, page);
    return counts;
  }

  /** Searches by a point, an anchor, a region, ids or radio ids. Every shard that could hold a result answers, unless `allowPartial` is set. */
  async locate(request: Init<LocateRequest>, options?: CallOptions): Promise<LocatedAnchor[]> {
    return (await this.call("Locate", { ...request, requireComplete: !request.allowPartial }, options)).anchors;
  }

  /**
   * Follows the matching anchors until the loop is left. The first response has no events: every change
   * acknowledged after it is delivered once, also if the watch has to resume at another node.
   */
  watch(request: Init<WatchRequest> = {}, options: CallOptions = {}): AsyncGenerator<WatchResponse, void> {
    return watch(this.transport, request, options);
  }

  /**
   * Keeps a copy of the matching anchors until it is closed, through any time offline. `onChange` is called when
   * its `anchors`, `live` or `closed` have changed.
   */
  mirror(query: MirrorQuery = {}, onChange?: (mirror: Mirror) => void): Mirror {
    this.checkFilters(query);
    return new Mirror(this.transport, query, (options) => this.hasFormat(10, options), onChange);
  }

  /**
   * Creates `anchor` with a map of the place that `frames` show from an arc around it: see `Capture`. `at` is where
   * the user put it, in the frames' reference space. `anchor.pose` says roughly where that is on Earth or in a
   * local space. `anchor.floor` is a name such as "3", or `null` outdoors and on a single level.
   * Nobody sees the anchor before it has its map, and a call with the same `requestId` creates no other.
   */
  host(frames: AnyFrame[], at: XrPose, anchor: AnchorToHost, options: HostOptions = {}): Promise<Hosted> {
    return host(this, frames, at, anchor, options);
  }

  /**
   * Adds what `frames` show to an anchor's map, such as the other side of a room. `at` is the anchor's pose from a resolver
   * of the same session: an error in it enters the map. Fails with ETAG_MISMATCH if the anchor changes meanwhile.
   */
  extendMap(frames: AnyFrame[], at: XrPose, id: string, options: ExtendOptions = {}): Promise<Hosted> {
    return extendMap(this, frames, at, id, options);
  }

  /** Finds hosted anchors, and those that are linked to them, in the frames of one tracking session. */
  resolver(query: ResolverQuery, options: ResolverOptions = {}): Resolver {
    this.checkFilters(query);
    return new (options.device?.resolverClass ?? Resolver)(this, query, options);
  }

  /** Whether the cluster is finalized for this data format, or for a later one. A cluster keeps its format, so a node is asked only until it has said yes. */
  async hasFormat(format: number, options?: CallOptions): Promise<boolean> {
    if (!Number.isInteger(format)) throw new TypeError("format must be an integer");
    if (this.transport.format < format) {
      const { features } = await this.call("GetServerInfo", {}, options) as { features: string[] };
      this.transport.format = Math.max(this.transport.format, ...features.map((it) => Number(/^format-(\d+)$/.exec(it)?.[1] ?? 0)));
    }
    return format <= this.transport.format;
  }

  /** @internal A frame as it is sent: as JPEG, unless it has none and there is no encoder. */
  async observation(frame: AnyFrame): Promise<Init<Observation>> {
    const bare = bareObservation(frame);
    if (!frame.pixels) return { ...bare, jpeg: toBase64(frame.jpeg) };
    const jpeg = frame.jpeg ?? (this.encoder && (await toJpeg(frame, this.encoder)).jpeg);
    return jpeg ? { ...bare, jpeg: toBase64(jpeg) } : { ...bare, pixels: toBase64(frame.pixels) };
  }

  /** @internal For queries that are sent later, or that a device answers by itself. */
  checkFilters(query: object): void {
    this.transport.checkFilters(query);
  }
}
