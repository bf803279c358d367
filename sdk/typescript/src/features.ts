// What the cluster can do, and the form in which a frame is sent to it.

import type { Observation } from "./api.gen.js";
import { toBase64 } from "./base64.js";
import { AnchorholdError } from "./error.js";
import { type AnyFrame, bareObservation } from "./frames.js";
import { type JpegEncoder, toJpeg } from "./jpeg.js";
import { type CallOptions, type Init, RECHECK_MS, type Transport } from "./transport.js";

export interface Features {
  /** Every node has `HostAnchor`, links and `skipIds`. */
  hasFormat4: boolean;
  /** Every node has `firstSearchOnly`. */
  hasFormat5: boolean;
  /** Every node has `timeS` and `evidence`. */
  hasFormat6: boolean;
  /** Every node reads a quoted key in `groupBy`. */
  hasFormat9: boolean;
  /** Every node takes JPEG. Before format 4, the next call may reach a node of 0.2.0. */
  takesJpeg: boolean;
}

export class Cluster {
  private known: { features: Features; time: number } | undefined;

  constructor(private readonly transport: Transport, private readonly encoder: JpegEncoder | undefined) {}

  /** Asks a node once, and again from time to time until the cluster is upgraded. */
  async features(options: CallOptions): Promise<Features> {
    if (this.known && (this.known.features.hasFormat6 || performance.now() < this.known.time + RECHECK_MS)) return this.known.features;
    return this.ask(options);
  }

  /** Rejects with NOT_FINALIZED unless every node has format 9. Asks a node until one has said so. */
  async requireFormat9(feature: string, options: CallOptions): Promise<void> {
    if (this.known?.features.hasFormat9 || (await this.ask(options)).hasFormat9) return;
    const message = `${feature} needs release 0.8.0: upgrade all nodes, then run \`anchorhold cluster finalize\``;
    throw new AnchorholdError({ code: "failed_precondition", reason: "NOT_FINALIZED", message, retry: "never", outcome: "not_applied" });
  }

  private async ask(options: CallOptions): Promise<Features> {
    const info = await this.transport.unary("GetServerInfo", {}, options).catch((error: unknown) => {
      // A proxy may refuse the administrator's package.
      if (error instanceof AnchorholdError && error.code === "unknown" && error.failure.retry === "never") return {};
      throw error;
    });
    const { features = [] } = info as { features?: string[] };
    const [hasFormat4, hasFormat5, hasFormat6] = [features.includes("format-4"), features.includes("format-5"), features.includes("format-6")];
    const [hasFormat9, takesJpeg] = [features.includes("format-9"), hasFormat4 && features.includes("jpeg")];
    this.known = { features: { hasFormat4, hasFormat5, hasFormat6, hasFormat9, takesJpeg }, time: performance.now() };
    return this.known.features;
  }

  /** A frame that has only a JPEG is sent as it is: a node of 0.2.0 refuses that field by name. */
  async observation(frame: AnyFrame, { takesJpeg }: Features): Promise<Init<Observation>> {
    const bare = bareObservation(frame);
    if (!frame.pixels) return { ...bare, jpeg: toBase64(frame.jpeg) };
    const jpeg = takesJpeg && (frame.jpeg ?? (this.encoder && (await toJpeg(frame, this.encoder)).jpeg));
    return jpeg ? { ...bare, jpeg: toBase64(jpeg) } : { ...bare, pixels: toBase64(frame.pixels) };
  }
}
