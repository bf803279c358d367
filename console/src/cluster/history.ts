// What changed between two polls, in sentences. The page keeps them only while it is open.

import { Health, NodeState } from "../../gen/anchorhold/admin/v1/cluster_service_pb.js";
import { counted, words } from "../format.js";
import { nodeName, shardName, type Topology } from "../topology.js";

export type Tone = "good" | "warn" | "bad" | "idle";

export interface Change {
  time: Date;
  tone: Tone;
  text: string;
}

const NAMES_MAX = 6;

export function healthTone(health: Health): Tone {
  return health === Health.HEALTHY ? "good" : health === Health.DEGRADED ? "warn" : "bad";
}

export function nodeTone(state: NodeState): Tone {
  return state === NodeState.UP ? "good" : state === NodeState.DOWN || state === NodeState.SUSPECT ? "bad" : "warn";
}

export function changesBetween(before: Topology, after: Topology): Change[] {
  const changes: Change[] = [];
  const add = (tone: Tone, text: string): void => void changes.push({ time: after.time, tone, text });
  for (const { nodeId, state } of after.health?.nodes ?? []) {
    const old = before.health?.nodes.find((it) => it.nodeId === nodeId);
    if (old?.state !== state) add(nodeTone(state), `${nodeName(nodeId)} is ${words(NodeState[state])}`);
  }
  for (const id of before.places.keys()) if (after.health && !after.places.has(id)) add("idle", `${nodeName(id)} was removed`);
  for (const [text, ids] of shardChanges(before, after)) {
    const names = ids.length > NAMES_MAX ? counted(ids.length, "shard") : ids.map(shardName).join(", ");
    add("idle", `${names}: ${text}`);
  }
  const health = after.health?.status.health;
  if (health !== undefined && health !== before.health?.status.health) {
    add(healthTone(health), `The cluster is ${words(Health[health])}`);
  }
  return changes;
}

/** The shards that each kind of change happened to. */
function shardChanges(before: Topology, after: Topology): Map<string, bigint[]> {
  const grouped = new Map<string, bigint[]>();
  const remaining = new Map(before.shards.map((shard) => [shard.id, shard]));
  const add = (text: string, id: bigint): void => void grouped.set(text, [...(grouped.get(text) ?? []), id]);
  for (const { id, leader, replicas } of after.shards) {
    const old = remaining.get(id);
    remaining.delete(id);
    if (!old) {
      add("created by a split", id);
      continue;
    }
    if (old.leader?.id !== leader?.id) {
      const from = old.leader ? ` from ${nodeName(old.leader.id)}` : "";
      add(leader ? `leadership moved${from} to ${nodeName(leader.id)}` : "no leader", id);
    }
    const [was, is] = [old.replicas.map((it) => it.nodeId), replicas.map((it) => it.nodeId)];
    for (const node of is) if (!was.includes(node)) add(`replica added on ${nodeName(node)}`, id);
    for (const node of was) if (!is.includes(node)) add(`replica removed from ${nodeName(node)}`, id);
  }
  for (const id of remaining.keys()) add("merged into a neighbor", id);
  return grouped;
}
