// Regions, their zones and their nodes, as cards.

import { durationMs, timestampMs } from "@bufbuild/protobuf/wkt";
import { DiskState, type Node, NodeState, NodeTrouble } from "../../gen/anchorhold/admin/v1/cluster_service_pb.js";
import { type Finding, FindingCode, FindingSeverity } from "../../gen/anchorhold/admin/v1/finding_pb.js";
import type { ZoneHeadroom } from "../../gen/anchorhold/admin/v1/placement_service_pb.js";
import { type ListRegionsResponse, RegionPolicy } from "../../gen/anchorhold/admin/v1/region_service_pb.js";
import { ReplicaRole } from "../../gen/anchorhold/v1/common_pb.js";
import { type Child, el, facts, swatch, withAttributes } from "../dom.js";
import { bytes, counted, duration, thousands, utc, words } from "../format.js";
import { nodeName, type Place, type Placement, shardName, type Topology } from "../topology.js";
import { zoneKey, type Zones, zoneTitle } from "../zones.js";
import { nodeTone, type Tone } from "./history.js";

const REPLICAS_SHOWN_MAX = 24;
const PROBLEMS_SHOWN_MAX = 3;

export function badge(tone: Tone, text: string): HTMLElement {
  return el(`span.badge.${tone}`, text);
}

/** Gives a badge the messages of its findings as a tooltip. */
export function withFindings(element: HTMLElement, findings: Finding[] = []): HTMLElement {
  return findings.length > 0 ? withAttributes(element, { title: findings.map((it) => it.message).join("\n") }) : element;
}

/** A partial view is a problem of the node that serves this page, and the summary shows it. */
function problemsOf({ findings }: Node): Finding[] {
  return findings.filter((it) => it.severity !== FindingSeverity.NOTICE && it.code !== FindingCode.PARTIAL_VIEW);
}

export function regionCards(topology: Topology, placement: Placement | undefined, zones: Zones): HTMLElement[] {
  const places = [...topology.places.values()].sort((a, b) => zoneKey(a).localeCompare(zoneKey(b)));
  return groups(places, (it) => it.region).map(([{ region }, inRegion]) => {
    const cards = groups(inRegion, zoneKey).map(([zone, inZone]) => {
      const headroom = placement?.headroom?.find((it) => zoneKey(it) === zoneKey(zone));
      return zoneCard(zone, inZone, topology, headroom, zones.color(zone));
    });
    return el("section.region",
      el("header", el("h2", `Region ${region}`), ...protection(region, placement?.regions)),
      el("div.zones", ...cards),
    );
  });
}

/** Each group with its first member. */
function groups(places: Place[], key: (place: Place) => string): [Place, Place[]][] {
  const firsts = places.filter((place, at) => places.findIndex((it) => key(it) === key(place)) === at);
  return firsts.map((first) => [first, places.filter((it) => key(it) === key(first))]);
}

function protection(name: string, regions: ListRegionsResponse | undefined): Child[] {
  const region = regions?.regions.find((it) => it.name === name);
  if (!region || !regions?.time) return [];
  const { policy, copyIn, servedBy, lastSyncTime, shardsWithoutCopy } = region;
  const others = copyIn.length > 0 ? `, copy in ${copyIn.join(" and ")}` : "";
  const lag = lastSyncTime && duration(timestampMs(regions.time) - timestampMs(lastSyncTime));
  return [
    el("span.muted", `${policy === RegionPolicy.SINGLE ? "no copy in another region" : words(RegionPolicy[policy])}${others}`),
    lastSyncTime && el("span.muted", `last sync ${utc(lastSyncTime)} (${lag ?? ""} ago)`),
    servedBy !== "" && servedBy !== name && badge("warn", `served by ${servedBy}`),
    shardsWithoutCopy > 0 && badge("warn", `${counted(shardsWithoutCopy, "shard")} without a copy`),
  ];
}

function zoneCard(zone: Place, places: Place[], topology: Topology, headroom: ZoneHeadroom | undefined, color: string): HTMLElement {
  const nodes = topology.health?.nodes.filter((node) => zoneKey(node) === zoneKey(zone));
  const up = nodes?.filter((node) => nodeTone(node.state) !== "bad").length;
  const isUp = up === nodes?.length;
  const tone = up === 0 ? "bad" : isUp && !nodes?.some((node) => problemsOf(node).length > 0) ? "good" : "warn";
  const state = { good: "healthy", warn: isUp ? "degraded" : `${up ?? 0} of ${places.length} nodes up`, bad: "down" }[tone];
  const card = el(up === 0 ? "section.card.zone.down" : "section.card.zone",
    el("header", el("h3", swatch(color), zoneTitle(zone)), nodes && badge(tone, state)),
    ...places.map((place) => nodeRow(place, nodes?.find((it) => it.nodeId === place.id), topology)),
    up !== 0 && headroom && headroomNote(headroom),
  );
  card.style.setProperty("--zone", color);
  return withAttributes(card, { "aria-label": zoneKey(zone) });
}

function headroomNote({ risks, loadPermille, diskPermille }: ZoneHeadroom): HTMLElement {
  if (risks.length > 0) return el("footer", el("strong.warn", "Cannot be lost now: "), risks.join("; "));
  const percent = (permille: bigint): string => (permille < 10n ? "under 1%" : `${Math.round(Number(permille) / 10)}%`);
  return el("footer", el("strong.good", "Can be lost. "),
    `The other zones would be at ${percent(loadPermille)} of their load and ${percent(diskPermille)} of their disks.`);
}

function nodeRow(place: Place, node: Node | undefined, topology: Topology): HTMLElement {
  const held = topology.shards.flatMap((shard) => {
    const replica = shard.replicas.find((it) => it.nodeId === place.id);
    const role = shard.leader?.id === place.id ? "leader" : replica?.role === ReplicaRole.LEARNER ? "learner" : "voter";
    return replica ? [{ id: shard.id, role, isSilent: replica.live === false }] : [];
  });
  const chips = held.slice(0, REPLICAS_SHOWN_MAX).map(({ id, role, isSilent }) => withAttributes(
    el(`span.replica.${role}${isSilent ? ".silent" : ""}`, shardName(id)),
    { title: isSilent ? `${role}, not following` : role },
  ));
  const isReporting = node && nodeTone(node.state) !== "bad";
  return el("div.node",
    el("header",
      el("strong", nodeName(place.id)),
      el("span.muted.name", place.address, place.id === topology.nodeId && " · this page"),
      node && badge(nodeTone(node.state), words(NodeState[node.state])),
    ),
    el("p.replicas", ...chips, held.length > chips.length && el("span.muted", `+${thousands(held.length - chips.length)}`)),
    facts([
      ["Leads", `${thousands(held.filter((it) => it.role === "leader").length)} of its ${counted(held.length, "replica")}`],
      ["Disk", isReporting && `${bytes(node.diskBytesUsed)} used, ${bytes(node.diskBytesFree)} free`],
      ["fsync p99", isReporting && node.fsyncP99 && `${thousands(durationMs(node.fsyncP99))} ms`],
      ["Version", isReporting && node.version],
      ["Last report", !isReporting && node?.lastReportTime && utc(node.lastReportTime)],
    ]),
    ...(node?.troubles ?? []).map((trouble) => badge("warn", words(NodeTrouble[trouble]))),
    node?.troubles.length === 0 && node.disk > DiskState.NORMAL && badge("warn", `disk ${words(DiskState[node.disk])}`),
    ...(node ? problemsOf(node) : []).slice(0, PROBLEMS_SHOWN_MAX).map(({ message }) => el("p.hint", message)),
  );
}
