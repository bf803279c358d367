// A scripted WebXR session in the rendered room. It runs in the page, before the app.
//
// Like Chromium's, it gives only the features that were asked for, and the camera's image only during a frame, as a
// texture whose first row is the bottom one. Each phone has a reference space of its own.

import { hit, pointIn, poseIn, render, type Stance, stanceOf, type Xyz } from "../src/room.js";
import { LENS } from "./lens.js";

export interface Phone {
  /** Resolves after the next frame. */
  look: (eye: Xyz, target: Xyz) => Promise<void>;
  /** Turns the reference space about the vertical and shifts it, as when tracking starts anew. */
  setOrigin: (yaw: number, shift: Xyz) => void;
  /** Draws the camera's picture behind the overlay, for a screenshot. */
  showPicture: () => void;
  end: () => void;
}

declare global {
  var phone: Phone;
}

const FRAME_MS = 100;
const [NEAR, FAR] = [0.1, 1000];
const { width, height, focal, cx, cy } = LENS;
const PROJECTION = new Float32Array([
  (2 * focal) / width, 0, 0, 0,
  0, (2 * focal) / height, 0, 0,
  1 - (2 * cx) / width, (2 * cy) / height - 1, (FAR + NEAR) / (NEAR - FAR), -1,
  0, 0, (2 * FAR * NEAR) / (NEAR - FAR), 0,
]);

let stance: Stance | undefined;
let origin = { yaw: 0, shift: [0, 0, 0] as Xyz };
let image: { stance: Stance; rgba: Uint8ClampedArray } | undefined;
let session: Session | undefined;
let isInFrame = false;
const [space, shown] = [new EventTarget(), new EventTarget()];

function pointOf(point: Xyz): DOMPointReadOnly {
  return DOMPointReadOnly.fromPoint(pointIn(origin, point));
}

function transformOf(at: Stance): object {
  return { position: pointOf(at.eye), orientation: DOMPointReadOnly.fromPoint(poseIn(origin, at).orientation) };
}

class Session extends EventTarget {
  private hasLayer = false;

  constructor(private readonly features: string[]) {
    super();
  }

  updateRenderState({ baseLayer }: { baseLayer?: object }): void {
    this.hasLayer = !!baseLayer;
  }

  requestReferenceSpace(type: string): Promise<EventTarget> {
    return Promise.resolve(type === "local" ? space : new EventTarget());
  }

  requestHitTestSource(): Promise<object> {
    return this.features.includes("hit-test") ? Promise.resolve({}) : Promise.reject(new DOMException("no hit-test", "NotSupportedError"));
  }

  requestAnimationFrame(callback: (time: number, frame: object) => void): void {
    setTimeout(() => {
      if (session !== this || !this.hasLayer) return;
      isInFrame = true;
      try {
        callback(performance.now(), this.frame());
      } finally {
        isInFrame = false;
      }
      shown.dispatchEvent(new Event("frame"));
    }, FRAME_MS);
  }

  private frame(): object {
    const camera = this.features.includes("camera-access") ? { width, height } : null;
    const aim = stance && hit(stance.eye, stance.axes[2].map((it) => -it) as Xyz);
    return {
      getViewerPose: () => (stance ? { emulatedPosition: false, views: [{ transform: transformOf(stance), projectionMatrix: PROJECTION, camera }] } : null),
      getHitTestResults: () => (aim ? [{ getPose: () => ({ transform: { position: pointOf(aim) } }) }] : []),
    };
  }
}

class Binding {
  private readonly texture: WebGLTexture;

  constructor(_session: Session, private readonly gl: WebGLRenderingContext) {
    this.texture = gl.createTexture();
  }

  getCameraImage(): WebGLTexture {
    if (!isInFrame || !stance) throw new DOMException("the frame is not active", "InvalidStateError");
    if (image?.stance !== stance) image = { stance, rgba: render(stance, LENS, "bottom-up") };
    const { gl, texture } = this;
    gl.bindTexture(gl.TEXTURE_2D, texture);
    gl.texImage2D(gl.TEXTURE_2D, 0, gl.RGBA, width, height, 0, gl.RGBA, gl.UNSIGNED_BYTE, new Uint8Array(image.rgba.buffer));
    gl.bindTexture(gl.TEXTURE_2D, null);
    return texture;
  }
}

class Layer {
  readonly framebuffer = null;
}

function requestSession(mode: string, { requiredFeatures = [], domOverlay }: XRSessionInit): Promise<Session> {
  if (!navigator.userActivation.isActive) return Promise.reject(new DOMException("a session needs a click", "SecurityError"));
  if (mode !== "immersive-ar" || !domOverlay?.root) return Promise.reject(new DOMException("no AR with an overlay", "NotSupportedError"));
  return Promise.resolve((session = new Session(requiredFeatures)));
}

Object.defineProperty(navigator, "xr", { value: { isSessionSupported: () => Promise.resolve(true), requestSession } });
Object.assign(globalThis, { XRWebGLBinding: Binding, XRWebGLLayer: Layer });

globalThis.phone = {
  look: (eye, target) => {
    stance = stanceOf(eye, target);
    return new Promise((resolve) => shown.addEventListener("frame", () => resolve(), { once: true }));
  },
  setOrigin: (yaw, shift) => {
    origin = { yaw, shift };
    space.dispatchEvent(new Event("reset"));
  },
  showPicture: () => {
    const canvas = Object.assign(document.querySelector<HTMLCanvasElement>("body > canvas") ?? document.createElement("canvas"), { width, height });
    if (stance) canvas.getContext("2d")?.putImageData(new ImageData(render(stance, LENS, "top-down"), width), 0, 0);
    canvas.style.cssText = "position: fixed; width: 100vw; height: 100vh; pointer-events: none";
    document.body.prepend(canvas);
  },
  end: () => {
    session?.dispatchEvent(new Event("end"));
    session = undefined;
    document.querySelector("body > canvas")?.remove();
  },
};
