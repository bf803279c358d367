import type { Frame, XrPose } from "anchorhold";

export const frames: Frame[];
export const placed: XrPose;
export const laterFrame: Frame;
