/** As the camera of a phone's WebXR session: the size of the screen, and a principal point beside the center. */
export const LENS = { width: 886, height: 1920, focal: 1480, cx: 452, cy: 944 };
