// The phone's camera, through WebXR with raw camera access. The app draws in HTML, over the camera's picture.
//
// All poses that leave this file are in an anchored space, so they stay true when the tracker corrects itself.

import { AnchoredSpace, CameraReader, intrinsicsFromProjection } from "anchorhold";
import { type CameraListener, distance } from "./view.js";

const USE_RECORDINGS = "You can play the two recorded visits instead.";

export interface ArSession {
  session: XRSession;
  ended: Promise<unknown>;
}

export async function hasWebXr(): Promise<boolean> {
  return await navigator.xr?.isSessionSupported("immersive-ar").catch(() => false) ?? false;
}

/** Call it from a click, before waiting for anything else. */
export async function startWebXr(overlay: HTMLElement): Promise<ArSession> {
  if (!navigator.xr) throw new Error("This browser has no WebXR.");
  // Camera access is optional here, because a browser does not say which required feature it lacks.
  const session = await navigator.xr.requestSession("immersive-ar", {
    requiredFeatures: ["hit-test", "dom-overlay"], optionalFeatures: ["camera-access", "anchors"], domOverlay: { root: overlay },
  }).catch((cause: unknown) => {
    throw new Error(`The browser did not start augmented reality with camera access. ${USE_RECORDINGS} (${String(cause)})`, { cause });
  });
  if (session.enabledFeatures?.includes("camera-access")) return { session, ended: new Promise((resolve) => session.addEventListener("end", resolve)) };
  await session.end();
  throw new Error(`This browser has augmented reality, but gives the page no camera access. ${USE_RECORDINGS}`);
}

/** It resolves when the session has ended. */
export async function runWebXr({ session, ended }: ArSession, listener: CameraListener): Promise<void> {
  const gl = document.createElement("canvas").getContext("webgl2", { xrCompatible: true, antialias: false });
  if (!gl) throw new Error("This browser has no WebGL 2.");
  const [layer, binding, reader] = [new XRWebGLLayer(session, gl), new XRWebGLBinding(session, gl), new CameraReader(gl)];
  await session.updateRenderState({ baseLayer: layer });
  const [space, anchored] = [await session.requestReferenceSpace("local"), new AnchoredSpace<XRAnchor>()];
  const center = await session.requestHitTestSource?.({ space: await session.requestReferenceSpace("viewer") });
  const hasAnchors = session.enabledFeatures?.includes("anchors");
  space.addEventListener("reset", () => {
    anchored.reset();
    listener.onReset();
  });

  const onFrame: XRFrameRequestCallback = (timeMs, frame) => {
    session.requestAnimationFrame(onFrame);
    gl.bindFramebuffer(gl.FRAMEBUFFER, layer.framebuffer);
    gl.clear(gl.COLOR_BUFFER_BIT);
    const viewer = frame.getViewerPose(space);
    // A phone has one view. While tracking is lost, its position is only a guess.
    const view = viewer?.emulatedPosition ? undefined : viewer?.views[0];
    const camera = view?.camera;
    if (!camera) {
      listener.onView(undefined, timeMs);
      return;
    }
    const uncorrected = anchored.fromSession(view.transform);
    anchored.update(view.transform, (anchor) => (frame.trackedAnchors?.has(anchor) ? frame.getPose(anchor.anchorSpace, space)?.transform : undefined));
    const [pose, hit] = [anchored.fromSession(view.transform), center && frame.getHitTestResults(center)[0]?.getPose(space)?.transform];
    listener.onView({
      pose,
      lens: intrinsicsFromProjection(view.projectionMatrix, camera.width, camera.height),
      aim: hit && anchored.fromSession(hit).position,
      correctionM: distance(pose.position, uncorrected.position),
      read: () => ({ ...reader.read(view, binding.getCameraImage(camera)), pose }),
    }, timeMs);
    if (hasAnchors) anchored.hold(listener.pointsToHold, ({ position, orientation }) => frame.createAnchor?.(new XRRigidTransform(position, orientation), space));
  };
  session.requestAnimationFrame(onFrame);
  await ended;
}
