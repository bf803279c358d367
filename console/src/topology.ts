// Polls where the shards are and, with the admin key, how the cluster is.

import { type Account, AccountService } from "../gen/anchorhold/admin/v1/account_service_pb.js";
import {
  ClusterService, type GetClusterStatusResponse, type Node, NodeState, type Shard as ListedShard,
} from "../gen/anchorhold/admin/v1/cluster_service_pb.js";
import {
  type Operator, PlacementService, type Refusal, type ZoneHeadroom,
} from "../gen/anchorhold/admin/v1/placement_service_pb.js";
import { type ListRegionsResponse, RegionService } from "../gen/anchorhold/admin/v1/region_service_pb.js";
import { AnchorService } from "../gen/anchorhold/v1/anchor_service_pb.js";
import type { KeyRange, ReplicaRole } from "../gen/anchorhold/v1/common_pb.js";
import { RoutingService } from "../gen/anchorhold/v1/routing_service_pb.js";
import { type Credential, isAborted, isAbsent, type Session, sleep, within } from "./api.js";
import { idWithin } from "./map/cells.js";

export interface Place {
  id: bigint;
  region: string;
  zone: string;
  address: string;
}

export interface Shard {
  id: bigint;
  /** Unset for the catalog. */
  range: KeyRange | undefined;
  leader: Place | undefined;
  replicas: { nodeId: bigint; role: ReplicaRole; live?: boolean }[];
  /** Counts and health. Only the admin key sees them. */
  report?: ListedShard;
}

/** What only the admin key sees. */
export interface Health {
  status: GetClusterStatusResponse;
  nodes: Node[];
}

export interface Topology {
  time: Date;
  /** The node that serves this page. */
  nodeId: bigint;
  places: Map<bigint, Place>;
  /** Ordered by key range. */
  shards: Shard[];
  health?: Health;
}

/** What an API key or a token sees. Only a shard that has just answered a read has a leader. */
export interface Routes extends Topology {
  /** When those reads began, by `performance.now()`. */
  askedAt: number;
  /** How many shards did not answer. */
  silent: number;
}

/** What only the cluster page shows. A part whose call failed is unset. */
export interface Placement {
  regions: ListRegionsResponse | undefined;
  headroom: ZoneHeadroom[] | undefined;
  operators: Operator[] | undefined;
  refusals: Refusal[] | undefined;
}

const POLL_INTERVAL_MS = 1500;
const PAGE_SIZE = 1000;
/** Leaves time for an election. */
const PROBE_TIMEOUT_MS = 5000;

/** Calls `step` again and again while the page is visible, until the session ends. */
export async function poll(signal: AbortSignal, step: () => Promise<void>): Promise<void> {
  while (!signal.aborted) {
    if (!document.hidden) await step();
    await sleep(POLL_INTERVAL_MS, signal);
  }
}

export function followTopology<Seen extends Topology>(
  session: Session, credential: Credential, read: (credential: Credential, signal: AbortSignal) => Promise<Seen>,
  onTopology: (topology: Seen) => void, onError: (error: unknown) => void,
): void {
  void poll(session.signal, async () => {
    try {
      const topology = await read(credential, session.signal);
      if (!isAborted(session.signal)) onTopology(topology);
    } catch (error) {
      session.checkRefusal(credential, error);
      if (!isAborted(session.signal)) onError(error);
    }
  });
}

/** A node names the leaders that it knew last, also when they are dead. A linearizable read of one id shows that a shard has a quorum. */
export async function readRoutes(account: Credential, signal: AbortSignal): Promise<Routes> {
  const { nodes, routes, nodeId } = await account.client(RoutingService).getRoutes({}, within(signal));
  const probes = routes.map(({ range }) => range && idWithin(account.who.account, range));
  const [askedAt, ids, unanswered] = [performance.now(), probes.filter((it) => it !== undefined), new Set<string | undefined>()];
  for (let at = 0; at < ids.length; at += PAGE_SIZE) {
    const request = { ids: ids.slice(at, at + PAGE_SIZE) };
    const { results } = await account.client(AnchorService).batchGetAnchors(request, { signal, timeoutMs: PROBE_TIMEOUT_MS });
    for (const { id, result } of results) if (result.case === "error" && !isAbsent(result.value)) unanswered.add(id);
  }
  const places = new Map(nodes.map(({ nodeId: id, region, zone, address }) => [id, { id, region, zone, address }]));
  const shards = routes.map(({ shardId, range, leaderNodeId, replicas }, at) => (
    { id: shardId, range, leader: unanswered.has(probes[at]) ? undefined : places.get(leaderNodeId), replicas }
  ));
  return { time: new Date(), nodeId, places, shards, askedAt, silent: unanswered.size };
}

export async function readCluster(admin: Credential, signal: AbortSignal): Promise<Topology> {
  const options = within(signal);
  const cluster = admin.client(ClusterService);
  const [status, listed, pages] = await Promise.all([
    cluster.getClusterStatus({}, options),
    cluster.listNodes({}, options),
    allPages((pageToken) => cluster.listShards({ pageSize: PAGE_SIZE, pageToken }, options)),
  ]);
  const nodes = listed.nodes.filter((node) => node.state !== NodeState.REMOVED);
  const places = new Map(nodes.map(({ nodeId: id, region, zone, clientAddress }) => (
    [id, { id, region, zone, address: clientAddress }]
  )));
  const shards = pages.flatMap((page) => page.shards).map((report) => {
    const { shardId, range, leaderNodeId, replicas } = report;
    return { id: shardId, range, leader: places.get(leaderNodeId), replicas, report };
  });
  return { time: new Date(), nodeId: status.nodeId, places, shards, health: { status, nodes } };
}

export async function readPlacement(admin: Credential, signal: AbortSignal): Promise<Placement> {
  const placement = admin.client(PlacementService);
  const optional = <T>(call: Promise<T>): Promise<T | undefined> => call.catch(() => undefined);
  const [regions, headroom, operators, plan] = await Promise.all([
    optional(admin.client(RegionService).listRegions({}, within(signal))),
    optional(placement.getHeadroom({}, within(signal))),
    optional(placement.listOperators({}, within(signal))),
    optional(placement.explainPlan({}, within(signal))),
  ]);
  return { regions, headroom: headroom?.zones, operators: operators?.operators, refusals: plan?.refusals };
}

export async function readAccounts(admin: Credential, signal: AbortSignal): Promise<Account[]> {
  const accounts = admin.client(AccountService);
  const pages = await allPages((pageToken) => accounts.listAccounts({ pageSize: PAGE_SIZE, pageToken }, within(signal)));
  return pages.flatMap((page) => page.accounts);
}

async function allPages<Page extends { nextPageToken: string }>(
  read: (token: string) => Promise<Page>,
): Promise<Page[]> {
  const pages: Page[] = [];
  let token = "";
  do {
    const page = await read(token);
    pages.push(page);
    token = page.nextPageToken;
  } while (token !== "");
  return pages;
}

export function shardName(id: bigint): string {
  return id === 0n ? "catalog" : `s${idText(id)}`;
}

export function nodeName(id: bigint): string {
  return `n${idText(id)}`;
}

/** As the command line writes it: `12` in the cluster's first epoch, `12.3` in the third. */
function idText(id: bigint): string {
  const [epoch, counter] = [id >> 48n, BigInt.asUintN(48, id)];
  return epoch > 1n ? `${counter}.${epoch}` : String(counter);
}
