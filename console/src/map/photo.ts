// Localizes a photo that the user drops or chooses. The node gets it upright, gray and shrunk, without its EXIF.

import type { MessageInitShape } from "@bufbuild/protobuf";
import { AnchorholdError, grayFromRgba } from "anchorhold";
import {
  LocalizationService, type LocalizeRequestSchema, type LocalizeResponse, MissReason,
} from "../../gen/anchorhold/v1/localization_service_pb.js";
import { type Credential, sentence } from "../api.js";
import { byId, inputById } from "../dom.js";
import { bytes, counted } from "../format.js";
import type { LonLat } from "./cells.js";
import { type Exif, readExif } from "./exif.js";
import type { Xy } from "./scene.js";
import type { Matches } from "./search.js";
import type { Filter } from "./viewport.js";

/** A circle that holds what the page shows. Without `space` it is on Earth, and `center` is a longitude and a latitude. */
export interface Circle {
  center: Xy;
  radiusM: number;
  space?: number;
}

export interface PhotoQuery {
  kind: "photo";
  file: File;
  /** Unset if there is no map. */
  view: Circle | undefined;
  /** The id of the selected anchor. */
  selected: string | undefined;
}

/** The image that was sent. `url` is a data URL of it in color. */
export interface Preview {
  url: string;
  size: Xy;
}

type Prior = NonNullable<MessageInitShape<typeof LocalizeRequestSchema>["prior"]>;

const FILE_BYTES_MAX = 100 << 20;
const EXIF_BYTES_MAX = 1 << 20;
/** The strongest keypoints of a larger image are finer than a map's. */
const SIDE_PX_MAX = 800;
/** The least that a node accepts. */
const SIDE_PX_MIN = 48;
const TYPICAL_FOCAL = { ratio: 0.85, sigma: 0.3 };
/** The most that a node accepts. */
const RANGE_M_MAX = 1_000_000;
const GPS_RANGE_M = 200;
const MISSES_SHOWN = 5;
const TIMEOUT_MS = 30_000;

/** Calls `onFile` with each file that is chosen, or dropped on the map page. */
export function acceptPhotos(onFile: (file: File) => void): void {
  const [page, chooser] = [byId("map-page"), inputById("photo-file")];
  byId("choose-photo").addEventListener("click", () => chooser.click());
  chooser.addEventListener("change", () => {
    const file = chooser.files?.[0];
    chooser.value = "";
    if (file) onFile(file);
  });
  // On the whole window: the browser would open a file that is dropped elsewhere, and so sign the user out.
  const isAccepted = (event: DragEvent): boolean => {
    if (!event.dataTransfer?.types.includes("Files")) return false;
    event.preventDefault();
    return !page.inert && !byId("search-form").hidden && !document.querySelector("dialog[open]");
  };
  addEventListener("dragover", (event) => page.classList.toggle("dropping", isAccepted(event)));
  addEventListener("dragleave", () => page.classList.remove("dropping"));
  addEventListener("drop", (event) => {
    page.classList.remove("dropping");
    const file = event.dataTransfer?.files[0];
    if (isAccepted(event) && file) onFile(file);
  });
}

export async function localizePhoto(account: Credential, query: PhotoQuery, filter: Filter, signal: AbortSignal): Promise<Matches> {
  const { pixels, preview, exif } = await readPhoto(query.file);
  const [width, height] = preview.size;
  const { ratio, sigma } = exif.focal ?? TYPICAL_FOCAL;
  const params = [ratio * Math.max(width, height), width / 2, height / 2];
  const observation = { camera: { model: "SIMPLE_PINHOLE", width, height, params, focalLengthSigma: sigma }, pixels };
  const [prior, where] = priorOf(query, exif.position);
  const response = await account.client(LocalizationService).localize({ observation, prior, filter }, { signal, timeoutMs: TIMEOUT_MS })
    .catch((error: unknown) => {
      if (!(error instanceof AnchorholdError && error.reason === "PIXELS_DISABLED")) throw error;
      throw new Error("this node accepts no images (limits.accept_pixels). The command anchorhold localize sends only a photo's keypoints");
    });
  const hits = response.anchors.flatMap((localized) => (localized.anchor ? [{ anchor: localized.anchor, localized }] : []));
  const note = [
    `Compared with ${counted(response.candidates, "anchor")} ${where}.`,
    response.truncated && "Some were left out: zoom in.",
    !response.complete && "A shard did not answer.",
    exif.focal ? "The focal length is from EXIF." : "The focal length is a guess, since EXIF has none.",
  ];
  const title = `${hits.length > 0 ? "Seen in" : "Not found:"} ${query.file.name}`;
  return { title, hits, note: note.filter(Boolean).join(" "), photo: { preview, misses: hits.length > 0 ? [] : missesOf(response) } };
}

function priorOf({ view, selected }: PhotoQuery, position: LonLat | undefined): [Prior, string] {
  const around = ({ center: [x, y], radiusM, space }: Circle): Prior => ({
    case: "position",
    value: {
      position: space === undefined ? { case: "geo", value: { longitudeDeg: x, latitudeDeg: y } } : { case: "local", value: { space, xM: x, yM: y } },
      rangeM: radiusM,
    },
  });
  if (view && view.radiusM <= RANGE_M_MAX) return [around(view), "in view"];
  if (position) return [around({ center: position, radiusM: GPS_RANGE_M }), "around the photo's GPS position"];
  if (selected) return [{ case: "anchors", value: { ids: [selected] } }, "that was selected"];
  throw new Error("the photo has no GPS position. Zoom in to where it was taken, or select an anchor, and try again");
}

function missesOf({ misses }: LocalizeResponse): { id: string; text: string }[] {
  return misses.slice(0, MISSES_SHOWN).map(({ anchorId, reason, message }) => (
    { id: anchorId, text: reason === MissReason.NO_CANDIDATES ? "No anchor here has a landmark map." : sentence(message) }
  ));
}

async function readPhoto(file: File): Promise<{ pixels: Uint8Array; preview: Preview; exif: Exif }> {
  if (file.size > FILE_BYTES_MAX) throw new Error(`the file ${file.name} has ${bytes(file.size)}; a photo may have ${bytes(FILE_BYTES_MAX)}`);
  const image = await createImageBitmap(file, { imageOrientation: "from-image" }).catch(() => {
    throw new Error(`the file ${file.name} is no image that this browser can read. Use a JPEG or a PNG`);
  });
  const scale = Math.min(1, SIDE_PX_MAX / Math.max(image.width, image.height));
  const [width, height] = [Math.round(image.width * scale), Math.round(image.height * scale)];
  try {
    if (Math.min(width, height) < SIDE_PX_MIN) throw new Error(`an image of ${image.width} × ${image.height} pixels is too small or too narrow`);
    const canvas = Object.assign(document.createElement("canvas"), { width, height });
    const context = canvas.getContext("2d", { willReadFrequently: true });
    if (!context) throw new Error("this browser cannot draw the photo");
    Object.assign(context, { fillStyle: "white", imageSmoothingQuality: "high" });
    context.fillRect(0, 0, width, height);
    context.drawImage(image, 0, 0, width, height);
    return {
      pixels: grayFromRgba(context.getImageData(0, 0, width, height).data, width, "top-down"),
      preview: { url: canvas.toDataURL("image/jpeg", 0.7), size: [width, height] },
      exif: readExif(new Uint8Array(await file.slice(0, EXIF_BYTES_MAX).arrayBuffer()), image.width, image.height),
    };
  } finally {
    image.close();
  }
}
