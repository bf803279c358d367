// A phone in the rendered room, on Meta's WebXR emulator IWER. It runs in the page, before the app.
//
// The emulator has no camera. As in Chromium, this one gives its image only during a frame, as a texture whose first row is
// the bottom one. It is drawn from the view's own matrices, so it shares no arithmetic with the SDK. Frames have a virtual time.

import * as iwer from "iwer";
import { hit, type Origin, poseIn, projectionOf, stanceOf, type Xyz } from "../src/room.js";
import { prepareRoom } from "../src/room/draw.js";
import { LENS } from "./lens.js";

/** One frame. */
export interface Move {
  eye: Xyz;
  target: Xyz;
  /** Since the frame before. */
  ms: number;
  isLost?: boolean;
  /** The tracker corrects itself by this, along the room's axes. */
  shift?: Xyz;
  /** The id of a button that is pressed after the frame. */
  press?: string;
}

export type AnchorSupport = "none" | "fixed" | "following";

export interface Phone {
  /** Resolves after the last frame. */
  play: (moves: Move[]) => Promise<void>;
  /** Goes there in one step, and stands for a moment. */
  look: (eye: Xyz, target: Xyz) => Promise<void>;
  /** Turns the reference space about the vertical and shifts it, as when tracking starts anew. */
  setOrigin: (yaw: number, shift: Xyz) => void;
  /** Draws the camera's picture behind the overlay, for a screenshot. */
  showPicture: () => void;
  end: () => Promise<void>;
  /** These two hold for the next session. */
  anchors: AnchorSupport;
  hasCameraAccess: boolean;
  /** The images that the app has asked for. */
  reads: number;
}

declare global {
  var phone: Phone;
}

const IDLE_FRAME_MS = 100;
const supportedFeatures: string[] = [];
const device = new iwer.XRDevice({ ...iwer.metaQuest3, controllerConfig: undefined, supportedFeatures: supportedFeatures as iwer.XRDevice["supportedFeatures"] }, { ipd: 0 });
// Half of the camera's size, because the tests have no GPU.
const picture = Object.assign(document.createElement("canvas"), { width: LENS.width / 2, height: LENS.height / 2 });
const queue: Move[] = [];
let origin: Origin = { yaw: 0, shift: [0, 0, 0] };
let [timeMs, drawnFrom] = [0, ""];
let move: Move | undefined;
let onPlayed: (() => void) | undefined;
let draw: ReturnType<typeof prepareRoom> | undefined;

function sessionFromRoom(): DOMMatrix {
  return new DOMMatrix().translate(...origin.shift).rotate(0, (origin.yaw * 180) / Math.PI, 0);
}

function drawPicture(sessionFromCamera: Iterable<number>): void {
  const matrix = new DOMMatrix(projectionOf(LENS)).multiply(new DOMMatrix([...sessionFromCamera]).inverse()).multiply(sessionFromRoom());
  draw ??= prepareRoom(picture.getContext("webgl2", { antialias: false, preserveDrawingBuffer: true }) as WebGL2RenderingContext);
  if (drawnFrom !== matrix.toString()) draw(matrix, picture.width, picture.height);
  drawnFrom = matrix.toString();
}

function setPose({ position: p, orientation: q }: ReturnType<typeof poseIn>): void {
  device.position.set(p.x, p.y, p.z);
  device.quaternion.set(q.x, q.y, q.z, q.w);
  // The emulator's hit test would otherwise use the pose of the frame before.
  device[iwer.P_DEVICE].updateViews();
}

function shiftRoom(by: Xyz): void {
  const { x, y, z } = sessionFromRoom().transformPoint(new DOMPoint(...by, 0));
  origin.shift = [origin.shift[0] + x, origin.shift[1] + y, origin.shift[2] + z];
  if (phone.anchors !== "following") return;
  for (const anchor of device.activeSession?.[iwer.P_SESSION].trackedAnchors ?? []) {
    const space = anchor.anchorSpace[iwer.P_SPACE];
    space.offsetMatrix = new DOMMatrix().translate(x, y, z).multiply(new DOMMatrix([...space.offsetMatrix])).toFloat32Array();
  }
}

function runFrame(emulate: FrameRequestCallback): void {
  const isRunning = !!device.activeSession?.[iwer.P_SESSION].frameCallbacks.length;
  const next = isRunning ? queue.shift() : undefined;
  move = next ?? move;
  timeMs += next?.ms ?? IDLE_FRAME_MS;
  if (next?.shift) shiftRoom(next.shift);
  if (move && isRunning) setPose(poseIn(origin, stanceOf(move.eye, move.target)));
  emulate(timeMs);
  if (next?.press) document.getElementById(next.press)?.click();
  if (next && queue.length === 0) onPlayed?.();
}

class Walls {
  readonly environmentCanvas = document.createElement("canvas");
  readonly render = (): undefined => undefined;

  computeHitTestResults(ray: Float32Array): Float32Array[] {
    const { m31, m32, m33, m41, m42, m43 } = sessionFromRoom().inverse().multiply(new DOMMatrix([...ray]));
    const point = hit([m41, m42, m43], [-m31, -m32, -m33]);
    return point ? [sessionFromRoom().translate(...point).toFloat32Array()] : [];
  }
}

class Binding {
  private readonly texture: WebGLTexture;

  constructor(private readonly session: iwer.XRSession, private readonly gl: WebGL2RenderingContext) {
    this.texture = gl.createTexture();
  }

  getCameraImage({ view }: { view: iwer.XRView }): WebGLTexture {
    if (!this.session[iwer.P_SESSION].activeFrame) throw new DOMException("the frame is not active", "InvalidStateError");
    const { gl, texture } = this;
    console.timeStamp("pause");
    phone.reads += 1;
    drawPicture(view.transform.matrix);
    gl.bindTexture(gl.TEXTURE_2D, texture);
    gl.pixelStorei(gl.UNPACK_FLIP_Y_WEBGL, true);
    gl.texImage2D(gl.TEXTURE_2D, 0, gl.RGBA, gl.RGBA, gl.UNSIGNED_BYTE, picture);
    gl.bindTexture(gl.TEXTURE_2D, null);
    console.timeStamp("resume");
    return texture;
  }
}

/** Gives a session's frames their virtual time, the camera, and the losses of tracking. The time stamps bound the app's work in a trace. */
function addCamera(session: iwer.XRSession): void {
  const request = session.requestAnimationFrame.bind(session);
  session.requestAnimationFrame = (callback) => request((_, frame) => {
    const getViewerPose = frame.getViewerPose.bind(frame);
    Object.assign(frame, { getViewerPose: (space: iwer.XRReferenceSpace) => {
      const viewer = move && !move.isLost ? getViewerPose(space) : null;
      for (const view of viewer?.views ?? []) {
        view.projectionMatrix.set(projectionOf(LENS));
        if (session.enabledFeatures.includes("camera-access")) Object.assign(view, { camera: { width: LENS.width, height: LENS.height, view } });
      }
      return viewer;
    } });
    console.timeStamp("begin");
    try {
      callback(timeMs, frame);
    } catch (error) {
      // The emulator would only log it.
      reportError(error);
    }
    console.timeStamp("end");
  });
}

device.installRuntime({ forceInstall: true });
device.installSEM(Walls as unknown as Parameters<typeof device.installSEM>[0]);
device.canvasContainer.style.display = "none";
const system = device[iwer.P_DEVICE].xrSystem as iwer.XRSystem;
const requestFrame = requestAnimationFrame.bind(globalThis);
const requestSession = system.requestSession.bind(system);
system.requestSession = async (mode, options) => {
  if (!navigator.userActivation.isActive) throw new DOMException("a session requires user activation", "SecurityError");
  supportedFeatures.splice(0, Infinity, "hit-test", "dom-overlay", ...(phone.hasCameraAccess ? ["camera-access"] : []), ...(phone.anchors === "none" ? [] : ["anchors"]));
  // The emulator puts the reference space where the device is.
  setPose({ position: { x: 0, y: 0, z: 0 }, orientation: { x: 0, y: 0, z: 0, w: 1 } });
  const session = await requestSession(mode, options);
  addCamera(session);
  return session;
};
Object.assign(globalThis, {
  XRWebGLBinding: Binding,
  requestAnimationFrame: (callback: FrameRequestCallback) => {
    if (callback !== device.activeSession?.[iwer.P_SESSION].onDeviceFrame) return requestFrame(callback);
    setTimeout(runFrame, queue.length > 0 ? 0 : IDLE_FRAME_MS, callback);
    return 0;
  },
});

globalThis.phone = {
  anchors: "following",
  hasCameraAccess: true,
  reads: 0,
  play: (moves) => new Promise((resolve) => {
    queue.push(...moves);
    onPlayed = resolve;
  }),
  look: (eye, target) => phone.play([{ eye, target, ms: 33 }, { eye, target, ms: 400 }]),
  setOrigin: (yaw, shift) => {
    origin = { yaw, shift };
    if (device.activeSession) device.recenter();
  },
  showPicture: () => {
    if (!move) return;
    drawPicture(device.viewerSpace[iwer.P_SPACE].offsetMatrix);
    picture.style.cssText = "position: fixed; width: 100vw; height: 100vh; pointer-events: none";
    document.body.prepend(picture);
  },
  end: async () => {
    move = undefined;
    picture.remove();
    await device.activeSession?.end();
  },
};
