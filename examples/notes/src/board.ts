// The places and notes around the user. New ones reach the cluster through the outbox.
//
// A place is an anchor with a map, which a camera can find. A note is an anchor with a text and a link to a place.
// The mirror says which exist, and the resolver says where they are. A device keeps the places that were found, with
// their notes, and draws them without a network.

import { type Anchor, Capture, type Client, type Device, type Frame, link, type Link, type Mirror, type Resolved, type Resolver, type ResolverHint, type Vector3, type XrPose } from "anchorhold";
import { messageOf, reasonOf } from "./errors.js";
import { newAlias, type NewAnchor, Outbox, type Unsent } from "./outbox.js";
import { distance, type View } from "./view.js";

/** From GPS. */
export interface Position {
  latitudeDeg: number;
  longitudeDeg: number;
  accuracyM: number;
}

/** A place or a note. Until the cluster has it, it has `unsent`, and its id is `alias:…`. */
export interface Item {
  anchor: NewAnchor & Pick<Anchor, "id" | "creator">;
  isPlace: boolean;
  /** Whether it is a note whose place was deleted. */
  isOrphan: boolean;
  unsent?: Unsent;
}

/** Where a note goes. It is linked when the user taps, because tracking may jump while they type. */
export interface NoteSpot {
  at: Vector3;
  place: Item["anchor"];
  link: Link;
}

export interface BoardListener {
  /** `items` has changed, or whether the mirror is live. */
  onChange: () => void;
  onMessage: (text: string) => void;
}

/** Keeps this app's anchors apart from the account's others. */
const TAG = "notes";
const SCAN_AGAIN = "The phone lost track of the room. Add the place, and scan again.";
const RANGE_M = 100;
/** A resolve by position allows for this much of a place's own error. */
const ACCURACY_M_MAX = 50;
/** A fix that has moved this much more than its accuracy starts a new search. */
const MOVED_M_MAX = 25;
/** A platform anchor that moves this far has followed the tracker. One that stays may be right, or late. */
const CORRECTION_M_MIN = 0.05;
/** A reset makes the resolver measure a climb anew. So after half of its 2 m, the user is asked for the floor again. */
const CLIMB_M_MAX = 1;
const METERS_PER_DEG = 111_320;
/** How long a delete waits for the network. */
const DELETE_TIMEOUT_MS = 300_000;

export function isPlace(anchor: Anchor): boolean {
  return anchor.featureMap !== undefined;
}

/** Empty if the fix is good enough for a new place. */
export function fixWarning({ accuracyM }: Position): string {
  if (accuracyM <= ACCURACY_M_MAX) return "";
  return `Your position may be ${Math.round(accuracyM)} m off, so others may not find a place that you add. Allow the precise location, or wait until it is better.`;
}

function metersBetween(a: Position, b: Position): number {
  const eastDeg = ((a.longitudeDeg - b.longitudeDeg + 540) % 360) - 180;
  return METERS_PER_DEG * Math.hypot(a.latitudeDeg - b.latitudeDeg, eastDeg * Math.cos((a.latitudeDeg * Math.PI) / 180));
}

/** It stays the same when the item is sent. */
function keyOf({ anchor }: Pick<Item, "anchor">): string {
  return anchor.alias || anchor.id;
}

function upright(position: Vector3): XrPose {
  return { position, orientation: { x: 0, y: 0, z: 0, w: 1 } };
}

export class Board {
  mirror: Mirror;
  resolver: Resolver;
  readonly outbox: Outbox;
  items: Item[] = [];
  /** Set while the user walks around a new place. */
  scan: { at: Vector3; capture: Capture; floor: string | null } | undefined;
  deletesInFlight = 0;
  /** Whether the user has named a floor, and so is in a building that has several. */
  private usesFloors = false;
  /** The camera's first height since the user named the floor. */
  private floorHeightM: number | undefined;
  /** By alias: where the user has put places and notes in this reference space. It stands in until the camera finds their place. */
  private readonly placedAt = new Map<string, Vector3>();
  /** Keeps the surroundings from before the user adds a place. Nothing of it is sent until then. */
  private nextCapture = new Capture();
  /** Where items were before tracking jumped. They are drawn there until their place is found again, but take no notes. */
  private readonly stalePoses = new Map<string, XrPose>();
  /** How often tracking may have jumped. */
  private jumps = 0;
  /** The frames that the resolver works on, each with `jumps` as of its time. */
  private readonly framesInFlight = new Map<Frame, number>();
  /** Set while tracking is lost. */
  private loss: { followsDoubt: boolean } | undefined;
  private lastView: { pose: XrPose | undefined; timeMs: number } = { pose: undefined, timeMs: 0 };
  /** The fix of the resolver and the mirror. */
  private searchedAt: Position;
  /** The anchors of the mirror before this one, until this one is live. */
  private earlierAnchors: ReadonlyMap<string, Anchor> | undefined;
  private placeIds = "";
  private refusal: Error | undefined;
  /** `again` means that the mirror has changed during the download. */
  private download: "idle" | "running" | "again" = "idle";
  private hasBeenLive = false;
  /** Whether the message is about the last frame. */
  private hasFailed = false;

  constructor(
    private readonly client: Client, private readonly device: Device | undefined, private readonly user: string, public here: Position,
    private readonly listener: BoardListener,
  ) {
    this.searchedAt = here;
    [this.resolver, this.mirror] = this.search();
    this.outbox = new Outbox(client, device, user, {
      isOnline: () => this.mirror.live,
      hasArrived: (alias) => [...this.mirror.anchors.values()].some((anchor) => anchor.alias === alias),
      onChange: () => this.list(),
      onMessage: listener.onMessage,
    });
  }

  /** By id. Until a node has answered, they are those of earlier visits. */
  get anchors(): ReadonlyMap<string, Anchor> {
    if (this.isBlocked()) return new Map();
    return this.device && !this.hasBeenLive ? this.device.anchors : this.earlierAnchors ?? this.mirror.anchors;
  }

  /** The places that the camera has found on this floor, and that still exist. */
  get found(): Resolved[] {
    return this.resolver.anchors.filter(({ anchor }) => this.anchors.has(anchor.id));
  }

  /** How the search goes. The resolver is done with any place, even one that was deleted since. */
  get searchStatus(): { hint: ResolverHint; progress: number } {
    const { hint, progress } = this.resolver;
    return hint === "done" && this.found.length === 0 ? { hint: "look_around", progress: 0 } : { hint, progress };
  }

  /** Whether there is a place to look for. */
  get hasPlaces(): boolean {
    const { floor } = this.resolver;
    const mayBeHere = ({ tags }: Anchor): boolean => !floor || tags.includes(`floor:${floor}`) || !tags.some((tag) => tag.startsWith("floor:"));
    return [...this.anchors.values()].some((anchor) => isPlace(anchor) && mayBeHere(anchor));
  }

  /** Whether to ask the user: a place with a floor is recognized, or the resolver has forgotten the floor, as after stairs. */
  get needsFloor(): boolean {
    return !this.resolver.floor && (this.usesFloors || this.resolver.hint === "choose_floor");
  }

  /** The places that can take a note, with their poses. */
  get places(): { anchor: Item["anchor"]; pose: XrPose }[] {
    if (this.nextCapture.suspectsJump) return [];
    // The resolver may already hold the result of a frame from before a jump. It is reset when that frame ends.
    const isInDoubt = [...this.framesInFlight.values()].some((jumps) => jumps !== this.jumps);
    return this.items.flatMap((item) => {
      if (isInDoubt && !this.placedAt.has(item.anchor.alias)) return [];
      const pose = item.isPlace && !item.unsent?.problem && this.currentPoseOf(item);
      return pose ? { anchor: item.anchor, pose } : [];
    });
  }

  /** Whether a jump has made a place unfit for notes, which the camera cannot find until it is sent. */
  get hasLostUnsentPlace(): boolean {
    return this.items.some((item) => item.isPlace && item.unsent && this.stalePoses.has(keyOf(item)) && !this.currentPoseOf(item));
  }

  /** Where to draw a place or a note. The resolver learns later than the mirror that a place is gone. */
  poseOf(item: Item): XrPose | undefined {
    return item.isOrphan ? undefined : this.currentPoseOf(item) ?? this.stalePoses.get(keyOf(item));
  }

  /** Takes a new fix. The search starts anew if the fix leaves its area, or is far better. */
  moveTo(here: Position): void {
    this.here = here;
    const { accuracyM } = this.searchedAt;
    const hasLeft = metersBetween(here, this.searchedAt) > Math.max(accuracyM, here.accuracyM) + MOVED_M_MAX;
    if (!hasLeft && accuracyM <= Math.max(ACCURACY_M_MAX, 2 * here.accuracyM)) return;
    this.keepStalePoses();
    this.resolver.reset();
    this.mirror.close();
    this.earlierAnchors ??= this.mirror.anchors;
    this.searchedAt = here;
    [this.resolver, this.mirror] = this.search();
  }

  /** Updates `items`. Call it when the device's anchors have changed. */
  list(): void {
    if (this.isBlocked()) for (const alias of this.outbox.entries.keys()) void this.outbox.discard(alias);
    const stored = [...this.anchors.values()].map((anchor) => ({ anchor, isPlace: isPlace(anchor) }));
    // The mirror can have an anchor before the outbox has its answer.
    const arrived = new Set(stored.map(({ anchor }) => anchor.alias));
    const all = [...stored, ...[...this.outbox.entries].filter(([alias, { isWithdrawn }]) => !arrived.has(alias) && !isWithdrawn).map(([alias, unsent]) => (
      { anchor: { ...unsent.anchor, id: `alias:${alias}`, creator: this.user }, isPlace: !!unsent.place, unsent }
    ))];
    const names = new Set(all.flatMap(({ anchor }) => [anchor.id, `alias:${anchor.alias}`]));
    // An item that has left the outbox may be on its way to the mirror.
    const keys = new Set(all.map(keyOf));
    for (const item of this.items) if (!item.unsent && !keys.has(keyOf(item))) this.forgetPose(item);
    this.items = all.map((item) => ({ ...item, isOrphan: !item.isPlace && item.anchor.links.some(({ anchorId }) => !names.has(anchorId)) }));
    this.listener.onChange();
  }

  /** Call it for every view. It reads few of the images, since the capture and the resolver want few. */
  see(view: View | undefined, timeMs: number): void {
    this.bridgeLoss(view);
    const capture = this.scan?.capture ?? this.nextCapture;
    const { interruptions } = capture;
    this.lastView = { pose: view?.pose ?? this.lastView.pose, timeMs };
    capture.track(view?.pose, timeMs);
    if (!view) {
      this.resolver.refresh();
      return;
    }
    this.floorHeightM ??= view.pose.position.y;
    let frame: Frame | undefined;
    const read = (): Frame => (frame ??= view.read());
    if (capture.wants(view.pose)) capture.add(read());
    if (capture.needsRescan) {
      this.endScan();
      this.listener.onMessage(SCAN_AGAIN);
    }
    if (capture.hint === "done" && !capture.needsSurroundings) this.hostPlace();
    if (capture.interruptions > interruptions) this.noteJump();
    // The resolver gets every pose, so that it notices stairs.
    if (this.resolver.wants(view.pose) && !this.scan && this.mayFind()) this.resolve(read());
  }

  reset(): void {
    if (this.scan) this.listener.onMessage(SCAN_AGAIN);
    this.scan = undefined;
    this.nextCapture = new Capture();
    this.stalePoses.clear();
    this.placedAt.clear();
    this.resolver.reset();
  }

  /** Takes the user's floor, or none for an empty name. Unless that answers the resolver, they have changed floors, and all begins anew. */
  changeFloor(name: string): void {
    this.usesFloors = name !== "";
    this.floorHeightM = undefined;
    if (!name || this.resolver.hint !== "choose_floor") {
      this.scan = undefined;
      this.reset();
    }
    this.resolver.setFloor(name || null);
  }

  /** The backend gives no more tokens. */
  refuse(error: Error): void {
    this.refusal = error;
    if (this.isBlocked()) this.device?.dropMap().catch(() => undefined);
    this.listener.onMessage(messageOf(error));
    this.list();
  }

  close(): void {
    this.scan = undefined;
    this.mirror.close();
    this.outbox.close();
  }

  startScan(at: Vector3): void {
    this.nextCapture.place(upright(at));
    this.scan = { at, capture: this.nextCapture, floor: this.resolver.floor };
    this.nextCapture = new Capture();
  }

  /** The next capture goes on from the last view, so that it misses no jump. */
  endScan(): void {
    this.nextCapture.track(this.lastView.pose, this.lastView.timeMs);
    if (this.scan?.capture.suspectsJump) this.nextCapture.track(undefined, this.lastView.timeMs);
    this.scan = undefined;
  }

  hostPlace(): void {
    if (!this.scan) return;
    const [{ at, capture, floor }, { accuracyM, ...geo }] = [this.scan, this.here];
    this.endScan();
    this.create(at, { pose: { geo }, accuracy: { horizontalM: accuracyM } }, { place: { frames: capture.frames, at: upright(at) }, floor });
  }

  /** Links a point to the nearest place, if there is one. That needs no right, so the place may be another user's. */
  spotAt(at: Vector3): NoteSpot | undefined {
    const [place] = this.places.sort((a, b) => distance(a.pose.position, at) - distance(b.pose.position, at));
    return place && { at, place: place.anchor, link: link(place.anchor, place.pose, upright(at)) };
  }

  /** Returns whether the spot's place still exists. */
  leaveNote(spot: NoteSpot, text: string, isPrivate: boolean): boolean {
    const place = this.items.find((item) => keyOf(item) === keyOf({ anchor: spot.place }))?.anchor;
    if (!place) return false;
    this.create(spot.at, { pose: place.pose, properties: { text }, links: [{ ...spot.link, anchorId: place.id }], audience: isPrivate ? ["creator"] : [] });
    return true;
  }

  remove({ anchor }: Item): void {
    if (this.outbox.withdraw(anchor.alias)) {
      this.forgetPose({ anchor });
      return;
    }
    this.deletesInFlight += 1;
    this.client.deleteAnchor(anchor.id, { timeoutMs: DELETE_TIMEOUT_MS })
      .catch((error: unknown) => this.listener.onMessage(messageOf(error)))
      .finally(() => (this.deletesInFlight -= 1));
  }

  private search(): [Resolver, Mirror] {
    const [{ client, device }, { accuracyM, ...geo }, filter] = [this, this.here, { tagsAll: [TAG] }];
    return [
      client.resolver({ position: { geo, accuracyM, rangeM: RANGE_M }, filter, linkedFilter: filter }, { device }),
      // Other users' private notes never arrive: the cluster hides them from this token.
      client.mirror({ region: { sphere: { horizontal: { geo }, radiusM: accuracyM + RANGE_M } }, filter }, () => this.changed()),
    ];
  }

  private resolve(frame: Frame): void {
    this.framesInFlight.set(frame, this.jumps);
    this.resolver.add(frame).then(() => {
      if (this.hasFailed) this.listener.onMessage("");
      this.hasFailed = false;
    }, (error: unknown) => {
      this.hasFailed = this.mirror.live;
      if (this.hasFailed) this.listener.onMessage(messageOf(error));
    }).finally(() => {
      if (this.framesInFlight.get(frame) !== this.jumps) this.findAgain();
      this.framesInFlight.delete(frame);
    });
  }

  private currentPoseOf({ anchor }: Item): XrPose | undefined {
    const placed = this.placedAt.get(anchor.alias);
    // The resolver needs only the id and the links.
    return this.resolver.poseOf(anchor as Anchor) ?? (placed && upright(placed));
  }

  private keepStalePoses(): void {
    for (const item of this.items) {
      const pose = this.currentPoseOf(item);
      if (pose) this.stalePoses.set(keyOf(item), pose);
    }
  }

  private forgetPose(item: Pick<Item, "anchor">): void {
    this.stalePoses.delete(keyOf(item));
    this.placedAt.delete(keyOf(item));
  }

  /** If tracking returns with a correction by a platform anchor, `placedAt` still holds. A new capture watches for jumps from there. */
  private bridgeLoss(view: View | undefined): void {
    const isCorrected = this.loss && !this.loss.followsDoubt && (view?.correctionM ?? 0) >= CORRECTION_M_MIN;
    if (isCorrected && !this.scan && this.placedAt.size > 0) this.nextCapture = new Capture();
    this.loss = view ? undefined : this.loss ?? { followsDoubt: (this.scan?.capture ?? this.nextCapture).suspectsJump };
  }

  private noteJump(): void {
    this.jumps += 1;
    for (const [alias, at] of this.placedAt) this.stalePoses.set(alias, upright(at));
    this.placedAt.clear();
    this.findAgain();
  }

  /** A search that has found nothing keeps its frame in flight, or jumps could starve it on a slow link. */
  private findAgain(): void {
    this.keepStalePoses();
    const { anchors, hint, floor } = this.resolver;
    if (anchors.length > 0 || hint === "choose_floor") {
      this.resolver.reset();
      const heightM = this.lastView.pose?.position.y ?? 0;
      if (Math.abs(heightM - (this.floorHeightM ?? heightM)) < CLIMB_M_MAX) this.resolver.setFloor(floor);
    } else {
      this.resolver.refresh();
    }
  }

  /** The stored anchor comes back through the mirror, as other users' anchors do. */
  private create(at: Vector3, fields: Partial<NewAnchor>, scanned?: Pick<Unsent, "place" | "floor">): void {
    const anchor = { alias: newAlias(), tags: [TAG], properties: {}, links: [], audience: [], ...fields };
    this.placedAt.set(anchor.alias, at);
    void this.outbox.add({ anchor, ...scanned });
  }

  /** Whether the user was blocked or erased. */
  private isBlocked(): boolean {
    return [this.refusal, this.mirror.error, this.device?.error].some((error) => reasonOf(error) === "SUBJECT_BLOCKED");
  }

  private mayFind(): boolean {
    return this.mirror.live ? this.placeIds !== "" : this.storedPlaceIds().length > 0;
  }

  private storedPlaceIds(): string[] {
    return [...this.device?.anchors.keys() ?? []].filter((id) => this.device?.hasMap(id));
  }

  /** The device would learn of a change within a minute, and the network may be gone by then. */
  private updateDevice(): void {
    const ids = this.storedPlaceIds().filter((id) => this.mirror.anchors.has(id));
    if (!this.device || !this.mirror.live || ids.length === 0) return;
    this.download = this.download === "idle" ? "running" : "again";
    if (this.download === "again") return;
    void this.device.download({ anchors: { ids }, linkedFilter: { tagsAll: [TAG] } }).catch(() => undefined).then(() => {
      const isStale = this.download === "again";
      this.download = "idle";
      if (isStale) this.updateDevice();
    });
  }

  private changed(): void {
    this.hasBeenLive ||= this.mirror.live;
    if (this.mirror.live) this.earlierAnchors = undefined;
    this.updateDevice();
    const placeIds = [...this.mirror.anchors.values()].filter(isPlace).map(({ id }) => id).join();
    // A resolver that rests would take up to 10 s to look for a new place.
    if (placeIds !== this.placeIds) this.resolver.refresh();
    this.placeIds = placeIds;
    if (this.mirror.closed) this.listener.onMessage(messageOf(this.mirror.error));
    this.outbox.resume();
    this.list();
  }
}
