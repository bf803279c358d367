// What lies over the camera's picture: the notes where they belong, a hint, and the controls.

import type { CaptureHint, Client, Device, ResolverHint, Vector3 } from "anchorhold";
import { Board, fixWarning, type Item, type NoteSpot, type Position } from "./board.js";
import { byId, el, inputById, setText } from "./dom.js";
import { moveTo, stackCards } from "./pins.js";
import type { CameraListener, View } from "./view.js";

const SCAN_HINTS: Record<CaptureHint, string> = {
  look_at_anchor: "Keep the marked spot in view.",
  move_sideways: "Walk sideways around the marked spot.",
  // The scan goes on only while the capture needs more of the surroundings.
  done: "Now walk on and look around the room, or save now.",
};
const SEARCH_HINTS: Record<ResolverHint, string> = {
  look_around: "Look around: there is a place nearby.",
  move_closer: "Move closer to what you see.",
  move_sideways: "Almost there. Step aside, and show more of the room.",
  choose_floor: "Which floor are you on? Tap “Floor?” at the top.",
  done: "Looking for the place…",
};
const LOST_HINT = "Move the phone slowly, until it knows where it is.";
/** From this progress on, the user may stop early. The place is then found from fewer directions. */
const PROGRESS_MIN = 0.5;
/** Stacking the cards needs a layout of the page, which is too slow for every frame. */
const STACK_INTERVAL_MS = 250;

export class Overlay implements CameraListener {
  readonly board: Board;
  private pins = new Map<Item, HTMLElement>();
  private stackedAtMs = -Infinity;
  private aim: Vector3 | undefined;
  /** Where the note goes that is being written. */
  private draftAt: NoteSpot | undefined;

  constructor(client: Client, device: Device | undefined, private readonly user: string, here: Position) {
    const board = (this.board = new Board(client, device, user, here, { onChange: () => this.list(), onMessage: (text) => setText("message", text) }));
    byId("message").onclick = () => setText("message", "");
    byId("add-place").onclick = () => {
      setText("message", "");
      if (this.aim) board.startScan(this.aim);
    };
    byId("save-place").onclick = () => board.hostPlace();
    byId("cancel-scan").onclick = () => board.endScan();
    byId("add-note").onclick = () => this.draft(this.aim && board.spotAt(this.aim));
    byId("cancel-note").onclick = () => this.draft(undefined);
    byId("draft").onsubmit = (event) => {
      event.preventDefault();
      const isLeft = this.draftAt && board.leaveNote(this.draftAt, inputById("text").value.trim(), inputById("private").checked);
      if (isLeft) inputById("text").value = "";
      else setText("message", "The place is gone. Your text is kept for the next note.");
      this.draft(undefined);
    };
    byId("change-floor").onsubmit = (event) => {
      event.preventDefault();
      board.changeFloor(inputById("floor").value.trim());
      this.draft(undefined);
      this.showFloor();
    };
    this.draft(undefined);
    board.list();
    this.onView(undefined, 0);
  }

  readonly onReset = (): void => {
    this.board.reset();
    this.draft(undefined);
  };

  readonly onView = (view: View | undefined, timeMs: number): void => {
    const { board } = this;
    board.see(view, timeMs);
    this.aim = view?.aim;
    for (const [item, pin] of this.pins) moveTo(pin, view, board.poseOf(item)?.position);
    if (performance.now() - this.stackedAtMs >= STACK_INTERVAL_MS) {
      stackCards(this.pins.values());
      this.stackedAtMs = performance.now();
    }
    moveTo(byId("aim"), view, board.scan?.at ?? this.draftAt?.at ?? this.aim);
    setText("hint", this.hint(view));
    this.showFloor();
    setText("coarse", fixWarning(board.here));
    const progress = board.scan?.capture.progress ?? 0;
    byId("progress").setAttribute("value", String(progress));
    byId("search-progress").setAttribute("value", String(board.searchStatus.progress));
    byId("search").hidden = !view || !!board.scan || board.found.length > 0 || !board.hasPlaces;
    byId("scan").hidden = !board.scan;
    byId("actions").hidden = !!board.scan || !!this.draftAt;
    byId("save-place").toggleAttribute("disabled", progress < PROGRESS_MIN);
    byId("add-place").toggleAttribute("disabled", !this.aim || board.outbox.isFull || board.needsFloor);
    byId("add-note").toggleAttribute("disabled", !this.aim || board.outbox.isFull || board.places.length === 0);
  };

  get pointsToHold(): Vector3[] {
    const { scan, places } = this.board;
    return scan ? [scan.at] : places.map(({ pose }) => pose.position);
  }

  /** Whether the hint asks the user to show the surroundings of a new place. */
  get asksForSurroundings(): boolean {
    return this.board.scan?.capture.hint === "done";
  }

  close(): void {
    this.board.close();
    this.onReset();
  }

  private hint(view: View | undefined): string {
    const { scan, outbox, mirror, deletesInFlight, found, hasPlaces, resolver, searchStatus } = this.board;
    if (scan && !view) return LOST_HINT;
    if (scan?.capture.hint === "move_sideways" && scan.capture.progress >= PROGRESS_MIN) return "Walk further, or save now.";
    if (scan) return SCAN_HINTS[scan.capture.hint];
    if (deletesInFlight > 0) return "Deleting…";
    if (outbox.isFull) return "Too much is not sent yet. Go online, or delete some of it.";
    const isSavingPlace = [...outbox.entries.values()].some(({ place, problem }) => place && !problem);
    if (isSavingPlace && !mirror.live && this.board.hasLostUnsentPlace) {
      return "Saving the place when the network is back. Until then it takes no notes, because the phone lost track of the room.";
    }
    if (isSavingPlace) return mirror.live ? "Saving the place…" : "Saving the place when the network is back.";
    if (!view) return LOST_HINT;
    if (this.board.needsFloor) return SEARCH_HINTS.choose_floor;
    if (found.length > 0) return this.draftAt ? "The note goes to the marked spot." : "Aim at where a note should go.";
    if (!hasPlaces) return "Aim at a surface with a pattern, and add a place.";
    // Until something is recognized, a warning may tell why.
    const [warning] = searchStatus.hint === "look_around" ? [...resolver.warnings.values()] : [];
    return warning ?? SEARCH_HINTS[searchStatus.hint];
  }

  private showFloor(): void {
    const { floor } = this.board.resolver;
    setText("given-floor", floor ? `Floor ${floor.toUpperCase()}` : "Floor?");
  }

  private draft(at: NoteSpot | undefined): void {
    this.draftAt = at;
    byId("draft").hidden = !at;
    if (at) byId("text").focus();
  }

  private list(): void {
    const { mirror, items } = this.board;
    const places = items.filter((item) => item.isPlace).length;
    const counted = (count: number, noun: string): string => `${count} ${noun}${count === 1 ? "" : "s"}`;
    setText("live", mirror.live ? "Live" : mirror.error ? "Offline" : "Connecting");
    byId("live").classList.toggle("on", mirror.live);
    setText("count", `${counted(places, "place")} · ${counted(items.length - places, "note")}`);
    byId("next-visit").hidden = !items.some((item) => !item.isPlace && !item.unsent);
    this.pins = new Map(items.map((item) => [item, Object.assign(el("div", "pin", card(item)), { hidden: true })]));
    this.stackedAtMs = -Infinity;
    byId("pins").replaceChildren(...this.pins.values());
    byId("list").replaceChildren(...items.map((item) => this.row(item)));
  }

  private row(item: Item): HTMLElement {
    const { anchor, unsent, isOrphan } = item;
    const button = (label: string, onclick: () => void): HTMLElement => Object.assign(el("button", "", label), { onclick });
    const row = el("li", "", card(item));
    if (isOrphan && !unsent) row.append(el("small", "muted", "Its place was deleted"));
    if (unsent?.problem) row.append(button("Retry", () => void this.board.outbox.add(unsent)));
    if (anchor.creator === this.user) row.append(button("Delete", () => this.board.remove(item)));
    return row;
  }
}

function card(item: Item): HTMLElement {
  const { anchor, unsent } = item;
  const [creator, isPrivate] = [el("bdi", "", anchor.creator), anchor.audience.length > 0];
  const status = unsent && (unsent.problem ? `Not sent: ${unsent.problem}` : "Not sent yet");
  if (item.isPlace) return status ? el("div", "card place", `New place. ${status}`) : el("div", "card place", "Place by ", creator);
  const byline = el("small", "", status ?? (isPrivate ? "Only you" : creator));
  return el("div", isPrivate ? "card private" : "card shared", el("p", "", anchor.properties.text ?? ""), byline);
}
