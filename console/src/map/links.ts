// The links from and to one anchor.

import type { Anchor, Link } from "../../gen/anchorhold/v1/anchor_pb.js";
import { type Credential, explain } from "../api.js";
import { button, type Child, el } from "../dom.js";
import { distance } from "../format.js";
import { localOf, positionOf, titleOf } from "./anchors.js";
import { originIn, type Xyz } from "./scene.js";
import { list, readAnchors } from "./search.js";

/** The anchor at the other end of a link. */
export interface Neighbor {
  id: string;
  /** Unset if it is deleted, expired or hidden. */
  anchor: Anchor | undefined;
  /** Where the link puts it, in the frame of the selected anchor. */
  at: Xyz;
  /** It stores the link. */
  isIncoming: boolean;
}

export interface Links {
  neighbors: Neighbor[];
  /** Why some may be missing. */
  note?: string | undefined;
}

const INCOMING_MAX = 100;
/** Linked anchors are created within 200 m of each other, and may have moved since. */
const RANGE_M = 300;

export async function readLinks(account: Credential, anchor: Anchor, signal: AbortSignal): Promise<Links> {
  const [outgoing, incoming] = await Promise.all([readOutgoing(account, anchor, signal), readIncoming(account, anchor, signal)]);
  return { neighbors: [...outgoing, ...incoming.neighbors], note: incoming.note };
}

export function linkList({ neighbors, note }: Links, onChoose: (id: string) => void): Child {
  const rows = neighbors.map(({ id, anchor, at, isIncoming }) => {
    const name = el("span.name", el("span.muted", isIncoming ? "from " : "to "), anchor ? titleOf(anchor) : `…${id.slice(-12)}`);
    if (!anchor) return el("li", el("div.row", name, el("span.muted", "gone or hidden")));
    return el("li", button(`neighbor/${id}/${String(isIncoming)}`, "row", () => onChoose(id), name, el("span.muted", distance(Math.hypot(...at)))));
  });
  return (rows.length > 0 || !!note) && el("div.neighbors", el("h2", "Links"), el("ul.rows", ...rows), note && el("p.hint", note));
}

function offsetOf({ xM, yM, zM }: Link): Xyz {
  return [xM, yM, zM];
}

async function readOutgoing(account: Credential, { links }: Anchor, signal: AbortSignal): Promise<Neighbor[]> {
  const anchors = await readAnchors(account, links.map((it) => it.anchorId), signal);
  return links.map((link, index) => ({ id: link.anchorId, anchor: anchors[index], at: originIn(offsetOf(link), link.orientation), isIncoming: false }));
}

async function readIncoming(account: Credential, anchor: Anchor, signal: AbortSignal): Promise<Links> {
  const [[longitudeDeg, latitudeDeg] = [], local] = [positionOf(anchor), localOf(anchor)];
  const position = local
    ? { case: "local", value: { space: local.space, xM: local.point[0], yM: local.point[1] } } as const
    : { case: "geo", value: { latitudeDeg, longitudeDeg } } as const;
  const region = { shape: { case: "sphere", value: { center: { case: "horizontal", value: { position } }, radiusM: RANGE_M } } } as const;
  try {
    const { anchors, isPartial } = await list(account, { region, filter: { linkedTo: anchor.id } }, INCOMING_MAX, signal);
    const neighbors = anchors.flatMap((other) => other.links.filter((link) => link.anchorId === anchor.id).map((link) => (
      { id: other.id, anchor: other, at: offsetOf(link), isIncoming: true }
    )));
    return { neighbors, note: isPartial ? "More anchors may link to it." : undefined };
  } catch (error) {
    return { neighbors: [], note: `Links to it are not shown. ${explain(error)}` };
  }
}
