// The places and notes around the user. New ones reach the cluster through the outbox.
//
// A place is an anchor with a map, which a camera can find. A note is an anchor with a text and a link to a place.
// The mirror says which exist, and the resolver says where they are. A device keeps the places that were found, with
// their notes, and draws them without a network.

import { type Anchor, Capture, type Client, type Device, type Frame, link, type Mirror, type Resolved, type Resolver, type Vector3, type XrPose } from "anchorhold";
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

export interface BoardListener {
  /** `items` has changed, or whether the mirror is live. */
  onChange: () => void;
  onMessage: (text: string) => void;
}

/** Keeps this app's anchors apart from the account's others. */
const TAG = "notes";
const RANGE_M = 100;
/** A resolve by position allows for this much of a place's own error. */
const ACCURACY_M_MAX = 50;
/** How long a delete waits for the network. */
const DELETE_TIMEOUT_MS = 300_000;

export function isPlace(anchor: Anchor): boolean {
  return anchor.featureMap !== undefined;
}

/** Empty if the fix is good enough for a new place. */
export function fixWarning({ accuracyM }: Position): string {
  if (accuracyM <= ACCURACY_M_MAX) return "";
  return `Your position may be ${Math.round(accuracyM)} m off, so others may not find a place that you add. Allow the precise location, and start the camera once it is better.`;
}

function upright(position: Vector3): XrPose {
  return { position, orientation: { x: 0, y: 0, z: 0, w: 1 } };
}

export class Board {
  readonly mirror: Mirror;
  readonly resolver: Resolver;
  readonly outbox: Outbox;
  items: Item[] = [];
  /** Set while the user walks around a new place. */
  scan: { at: Vector3; capture: Capture } | undefined;
  deletesInFlight = 0;
  /** By alias: where the user has put places and notes in this reference space. It stands in until the camera finds their place. */
  private readonly placedAt = new Map<string, Vector3>();
  /** Keeps the surroundings from before the user adds a place. Nothing of it is sent until then. */
  private nextCapture = new Capture();
  private placeIds = "";
  private refusal: Error | undefined;
  /** `again` means that the mirror has changed during the download. */
  private download: "idle" | "running" | "again" = "idle";
  private hasBeenLive = false;
  /** Whether the message is about the last frame. */
  private hasFailed = false;

  constructor(
    private readonly client: Client, private readonly device: Device | undefined, private readonly user: string, private readonly here: Position,
    private readonly listener: BoardListener,
  ) {
    const { accuracyM, ...geo } = here;
    const filter = { tagsAll: [TAG] };
    this.resolver = client.resolver({ position: { geo, accuracyM, rangeM: RANGE_M }, filter, linkedFilter: filter }, { device });
    // Other users' private notes never arrive: the cluster hides them from this token.
    this.mirror = client.mirror({ region: { sphere: { horizontal: { geo }, radiusM: accuracyM + RANGE_M } }, filter }, () => this.changed());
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
    return this.device && !this.hasBeenLive ? this.device.anchors : this.mirror.anchors;
  }

  /** The places that the camera has found, and that still exist. */
  get found(): Resolved[] {
    return this.resolver.anchors.filter(({ anchor }) => this.anchors.has(anchor.id));
  }

  /** The places that can take a note, with their poses. */
  get places(): { anchor: Item["anchor"]; pose: XrPose }[] {
    return this.items.flatMap((item) => {
      const pose = item.isPlace && !item.unsent?.problem && this.poseOf(item);
      return pose ? { anchor: item.anchor, pose } : [];
    });
  }

  /** Where to draw a place or a note. The resolver learns later than the mirror that a place is gone. */
  poseOf({ anchor, isOrphan }: Item): XrPose | undefined {
    const placed = this.placedAt.get(anchor.alias);
    // The resolver needs only the id and the links.
    return isOrphan ? undefined : this.resolver.poseOf(anchor as Anchor) ?? (placed && upright(placed));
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
    this.items = all.map((item) => ({ ...item, isOrphan: !item.isPlace && item.anchor.links.some(({ anchorId }) => !names.has(anchorId)) }));
    this.listener.onChange();
  }

  /** Call it for every view. It reads few of the images, since the capture and the resolver want few. */
  see(view: View): void {
    let frame: Frame | undefined;
    const read = (): Frame => (frame ??= view.read());
    const capture = this.scan?.capture ?? this.nextCapture;
    if (capture.wants(view.pose)) capture.add(read());
    if (this.scan) {
      if (capture.hint === "done" && !capture.needsSurroundings) this.hostPlace();
    } else if (this.mayFind() && this.resolver.wants(view.pose)) {
      this.resolver.add(read()).then(() => {
        if (this.hasFailed) this.listener.onMessage("");
        this.hasFailed = false;
      }, (error: unknown) => {
        this.hasFailed = this.mirror.live;
        if (this.hasFailed) this.listener.onMessage(messageOf(error));
      });
    }
  }

  /** Tracking is lost, and may return with a jump. */
  interrupt(): void {
    this.nextCapture = new Capture();
    this.resolver.refresh();
  }

  reset(): void {
    this.scan = undefined;
    this.nextCapture = new Capture();
    this.placedAt.clear();
    this.resolver.reset();
  }

  /** The backend gives no more tokens. */
  refuse(error: Error): void {
    this.refusal = error;
    if (this.isBlocked()) this.device?.dropMap().catch(() => undefined);
    this.listener.onMessage(messageOf(error));
    this.list();
  }

  close(): void {
    this.mirror.close();
    this.outbox.close();
  }

  startScan(at: Vector3): void {
    this.listener.onMessage(fixWarning(this.here));
    this.nextCapture.place(upright(at));
    this.scan = { at, capture: this.nextCapture };
    this.nextCapture = new Capture();
  }

  hostPlace(): void {
    if (!this.scan) return;
    const [{ at, capture }, { accuracyM, ...geo }] = [this.scan, this.here];
    this.scan = undefined;
    this.create(at, { pose: { geo }, accuracy: { horizontalM: accuracyM } }, { frames: capture.frames, at: upright(at) });
  }

  /** Attaches the note to the nearest place, if there is one. It needs no right to that, so the place may be another user's. */
  leaveNote(at: Vector3, text: string, isPrivate: boolean): boolean {
    const [place] = this.places.sort((a, b) => distance(a.pose.position, at) - distance(b.pose.position, at));
    if (!place) return false;
    this.create(at, {
      pose: place.anchor.pose,
      properties: { text },
      links: [link(place.anchor, place.pose, upright(at))],
      audience: isPrivate ? ["creator"] : [],
    });
    return true;
  }

  remove({ anchor }: Item): void {
    if (this.outbox.withdraw(anchor.alias)) return;
    this.deletesInFlight += 1;
    this.client.deleteAnchor(anchor.id, { timeoutMs: DELETE_TIMEOUT_MS })
      .catch((error: unknown) => this.listener.onMessage(messageOf(error)))
      .finally(() => (this.deletesInFlight -= 1));
  }

  /** The stored anchor comes back through the mirror, as other users' anchors do. */
  private create(at: Vector3, fields: Partial<NewAnchor>, place?: Unsent["place"]): void {
    const anchor = { alias: newAlias(), tags: [TAG], properties: {}, links: [], audience: [], ...fields };
    this.placedAt.set(anchor.alias, at);
    void this.outbox.add({ anchor, place });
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
