// Keeps the places and notes that the user has made in IndexedDB, until the cluster has them.
//
// Each has a random alias, and the cluster refuses a second anchor with the same alias. So each is created once, even if
// an answer is lost or two tabs send it. A request id would ensure that for only 15 minutes.

import { type Anchor, type AnchorToHost, type AnyFrame, type BuiltMap, type Client, type Device, type Init, sleep, type XrPose } from "anchorhold";
import { isTemporary, messageOf, reasonOf } from "./errors.js";

/** A link to a place that has no id yet names it as `alias:…`. */
export type NewAnchor = Pick<Anchor, "alias" | "tags" | "properties" | "links" | "audience"> & Init<Pick<Anchor, "pose" | "accuracy">>;

export interface Unsent {
  anchor: NewAnchor;
  /** Only for a place: its frames, or the map that the device has built from them. */
  place?: { frames: AnyFrame[]; at: XrPose } | BuiltMap;
  /** Only for a place. An entry of release 0.8.0 has its floor as a tag instead. */
  floor?: string | null;
  /** Why it was refused. It then waits for the user. */
  problem?: string;
  /** The cluster may have it. */
  wasTried?: boolean;
  /** The user has deleted it after it was tried, so it must be deleted in the cluster too. */
  isWithdrawn?: boolean;
}

export interface OutboxListener {
  isOnline: () => boolean;
  /** Whether the mirror has an anchor with this alias. */
  hasArrived: (alias: string) => boolean;
  onChange: () => void;
  onMessage: (text: string) => void;
}

const TABLE = "unsent";
const UNSENT_MAX = 100;
const RETRY_PAUSE_MS = 3000;
/** The frames of a place can take minutes on a slow network. */
const SEND_TIMEOUT_MS = 300_000;
/** These reasons mean that an earlier attempt has succeeded. */
const CREATED_BEFORE = ["ALIAS_EXISTS", "ANCHOR_DELETED"];

function ignoring(...reasons: string[]): (error: unknown) => void {
  return (error) => {
    if (!reasons.includes(reasonOf(error))) throw error;
  };
}

export function newAlias(): string {
  return `notes-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
}

function openDatabase(name: string): Promise<IDBDatabase> {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(name);
    request.onupgradeneeded = () => request.result.createObjectStore(TABLE, { keyPath: "anchor.alias" });
    request.onsuccess = () => {
      // An open connection would keep the database from being deleted.
      request.result.onversionchange = () => request.result.close();
      resolve(request.result);
    };
    request.onerror = () => reject(new Error("the database does not open", { cause: request.error }));
  });
}

export class Outbox {
  /** By alias. */
  readonly entries = new Map<string, Unsent>();
  /** The entries that the browser has refused to store. They last as long as the session. */
  private readonly unstored = new WeakSet<Unsent>();
  private readonly database: Promise<IDBDatabase>;
  private current: { entry: Unsent; call: AbortController } | undefined;
  private isClosed = false;

  constructor(private readonly client: Client, private readonly device: Device | undefined, user: string, private readonly listener: OutboxListener) {
    this.database = openDatabase(`notes-unsent-${user}`);
    // If the database fails, `store` tells the user.
    this.transact((table) => table.getAll() as IDBRequest<Unsent[]>).then((stored) => {
      for (const entry of stored) this.entries.set(entry.anchor.alias, entry);
      this.changed();
    }, () => undefined);
  }

  get isFull(): boolean {
    return this.entries.size >= UNSENT_MAX;
  }

  /** Stores the entry before it is shown or sent. Add a refused entry again to retry it. */
  async add(given: Unsent): Promise<void> {
    const entry = { ...given, problem: undefined };
    await this.store(entry);
    this.entries.set(entry.anchor.alias, entry);
    this.changed();
  }

  /** Deletes an entry, and its anchor if that was created. Returns whether there was one. */
  withdraw(alias: string): boolean {
    const entry = this.entries.get(alias);
    if (!entry) return false;
    if (this.current?.entry === entry) this.current.call.abort();
    Object.assign(entry, { isWithdrawn: true, place: undefined, problem: undefined });
    void (entry.wasTried ? this.store(entry).then(() => this.changed()) : this.discard(alias));
    return true;
  }

  async discard(alias: string): Promise<void> {
    if (!this.entries.delete(alias)) return;
    if (this.current?.entry.anchor.alias === alias) this.current.call.abort();
    await this.transact((table) => table.delete(alias)).catch(() => undefined);
    this.changed();
  }

  /** Works on one entry after the other. Call it when the network has come or gone. */
  resume(): void {
    const entry = this.current || this.isClosed ? undefined : this.next();
    if (!entry) return;
    this.current = { entry, call: new AbortController() };
    void this.advance(entry, this.current.call.signal).then(() => {
      this.current = undefined;
      this.changed();
    });
  }

  /** What is not sent stays stored for the next session. */
  close(): void {
    this.isClosed = true;
    this.current?.call.abort();
    this.database.then((database) => database.close(), () => undefined);
  }

  private changed(): void {
    if (this.isClosed) return;
    this.listener.onChange();
    this.resume();
  }

  private next(): Unsent | undefined {
    return [...this.entries.values()].find(({ anchor, place, problem }) => {
      const waitsForPlace = anchor.links.some(({ anchorId }) => this.entries.has(anchorId.replace(/^alias:/, "")));
      return !problem && !waitsForPlace && (this.listener.isOnline() || (this.device && place && "frames" in place));
    });
  }

  private async advance(entry: Unsent, signal: AbortSignal): Promise<void> {
    const { alias } = entry.anchor;
    try {
      const isDone = await this.step(entry, signal);
      signal.throwIfAborted();
      await (isDone ? this.discard(alias) : this.store(entry));
    } catch (error) {
      if (signal.aborted) return;
      if (isTemporary(error)) {
        // It goes to the end, so that it does not hold up the others.
        if (this.entries.delete(alias)) this.entries.set(alias, entry);
        return sleep(RETRY_PAUSE_MS, signal);
      }
      entry.problem = messageOf(error);
      this.listener.onMessage(entry.problem);
      await (entry.isWithdrawn ? this.discard(alias) : this.store(entry));
    }
  }

  /** Returns whether the entry is done. If not, it has changed. */
  private async step(entry: Unsent, signal: AbortSignal): Promise<boolean> {
    const { alias } = entry.anchor;
    // Another tab may have sent or deleted it.
    const stored = this.unstored.has(entry) ? entry : await this.transact((table) => table.get(alias) as IDBRequest<Unsent | undefined>).catch(() => entry);
    if (!stored) return true;
    const { anchor, place, floor, wasTried, isWithdrawn } = stored;
    if (isWithdrawn) {
      await this.client.deleteAnchor(`alias:${alias}`, { signal }).catch(ignoring("ANCHOR_NOT_FOUND"));
    } else if (!this.listener.isOnline()) {
      // A map is far smaller than its frames, and the user learns of a bad scan while still in the room.
      entry.place = this.device && place && "frames" in place ? await this.device.buildMap(place.frames, place.at, { signal }) : place;
      if (entry.place && "summary" in entry.place) this.listener.onMessage(entry.place.summary.warnings.join(" "));
      return false;
    } else if (!wasTried) {
      entry.wasTried = true;
      return false;
    } else if (!place) {
      await this.sendNote(anchor, signal);
    } else if (!this.listener.hasArrived(alias)) {
      const tagged = anchor.tags.find((tag) => tag.startsWith("floor:"))?.slice("floor:".length);
      await this.sendPlace({ ...anchor, floor: floor ?? tagged ?? null }, place, signal).catch(ignoring(...CREATED_BEFORE));
    }
    return true;
  }

  private async sendPlace(anchor: AnchorToHost, place: NonNullable<Unsent["place"]>, signal: AbortSignal): Promise<void> {
    const [{ client, device }, options] = [this, { signal, timeoutMs: SEND_TIMEOUT_MS }];
    const hosted = await ("frames" in place ? (device ?? client).host(place.frames, place.at, anchor, options) : device?.hostMap(place, anchor, options));
    if (!hosted) throw new Error("The device module has not loaded. Reload the page.");
    this.listener.onMessage(hosted.summary.warnings.join(" "));
  }

  private async sendNote(anchor: NewAnchor, signal: AbortSignal): Promise<void> {
    const { client, device } = this;
    const idOf = async (name: string): Promise<string> => (name.startsWith("alias:") ? (await client.getAnchor(name, { signal })).id : name);
    const links = await Promise.all(anchor.links.map(async (link) => ({ ...link, anchorId: await idOf(link.anchorId) })));
    await client.createAnchor({ ...anchor, links }, { signal }).catch(ignoring(...CREATED_BEFORE));
    // The note stays in the outbox until the device has it, so that it is drawn offline at any moment.
    const ids = links.map(({ anchorId }) => anchorId);
    await device?.download({ anchors: { ids }, linkedFilter: { tagsAll: anchor.tags } }, { signal }).catch((error: unknown) => {
      if (isTemporary(error)) throw error;
    });
  }

  private async store(entry: Unsent): Promise<void> {
    await this.transact((table) => table.put(entry)).catch(() => {
      this.unstored.add(entry);
      this.listener.onMessage("The browser cannot store this. Keep the camera on until it is sent.");
    });
  }

  /** Resolves when the transaction is on disk. */
  private async transact<T>(work: (table: IDBObjectStore) => IDBRequest<T>): Promise<T> {
    const transaction = (await this.database).transaction(TABLE, "readwrite", { durability: "strict" });
    const request = work(transaction.objectStore(TABLE));
    return new Promise((resolve, reject) => {
      transaction.oncomplete = () => resolve(request.result);
      transaction.onabort = () => reject(new Error("the transaction has failed", { cause: transaction.error }));
    });
  }
}
