// The start screen: signs the user in, and runs the overlay on the phone's camera or on a recording.

import { type Board, fixWarning, type Position } from "./board.js";
import { openDevice } from "./device.js";
import { byId, inputById, setText } from "./dom.js";
import { messageOf } from "./errors.js";
import { Overlay } from "./overlay.js";
import { playRecording, RECORDED_AT } from "./recording.js";
import { signIn } from "./sign-in.js";
import { hasWebXr, runWebXr, startWebXr } from "./webxr.js";

let gps: Position | undefined;
/** Set while the phone's camera runs. */
let liveBoard: Board | undefined;

/** The first visit leads to the second, which has another reference space. */
async function play(recording: "host" | "resolve", overlay: Overlay): Promise<void> {
  const visit = new AbortController();
  byId("next-visit").onclick = () => visit.abort();
  document.body.className = `playing ${recording}`;
  await playRecording(recording, byId("picture") as HTMLCanvasElement, overlay, visit.signal);
  overlay.onReset();
  await play("resolve", overlay);
}

async function withOverlay(here: () => Position, show: (overlay: Overlay) => Promise<void>): Promise<void> {
  const user = inputById("user").value.trim();
  const session: { board?: Board } = {};
  const client = await signIn(user, (error) => session.board?.refuse(error));
  const device = await openDevice(client, user, () => session.board?.list());
  const overlay = new Overlay(client, device, user, here());
  session.board = overlay.board;
  try {
    await show(overlay);
  } finally {
    session.board = undefined;
    overlay.close();
    device?.close();
  }
}

/** The session comes first: a browser grants it only within seconds of the click, and the module may take longer. */
async function runCamera(firstFix: Position): Promise<void> {
  document.body.className = "live loading";
  setText("hint", "Loading…");
  const ar = await startWebXr(byId("overlay"));
  let hasEnded = false;
  void ar.ended.then(() => (hasEnded = true));
  try {
    await withOverlay(() => gps ?? firstFix, async (overlay) => {
      document.body.className = "live";
      liveBoard = overlay.board;
      if (!hasEnded) await runWebXr(ar, overlay);
    });
  } finally {
    liveBoard = undefined;
    await ar.session.end().catch(() => undefined);
  }
}

async function run(source: string | undefined): Promise<void> {
  try {
    if (source === "host" || source === "resolve") await withOverlay(() => RECORDED_AT, (overlay) => play(source, overlay));
    else if (gps) await runCamera(gps);
  } finally {
    document.body.className = "";
  }
}

byId("start").onsubmit = (event) => {
  event.preventDefault();
  setText("problem", "");
  byId("start").inert = true;
  run(event.submitter?.id)
    .catch((error: unknown) => setText("problem", messageOf(error)))
    .finally(() => (byId("start").inert = false));
};

// Before the session: it must start from a click, and the browser may first have to ask for the position.
if (await hasWebXr()) {
  byId("no-camera").hidden = true;
  byId("camera").hidden = false;
  navigator.geolocation.watchPosition(({ coords }) => {
    gps = { latitudeDeg: coords.latitude, longitudeDeg: coords.longitude, accuracyM: coords.accuracy };
    liveBoard?.moveTo(gps);
    setText("fix", fixWarning(gps));
    setText("camera", "Start the camera");
    byId("camera").removeAttribute("disabled");
  }, (error) => {
    if (!gps) setText("problem", `The app needs your position, to find the notes around you: ${error.message}`);
  }, { enableHighAccuracy: true });
} else {
  // Enter presses a form's first button, also a hidden one.
  byId("camera").remove();
}
