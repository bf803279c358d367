// The rates and latencies of the calls that reach the node that serves the page.

import { durationMs } from "@bufbuild/protobuf/wkt";
import { type CallCounts, ClusterService, type GetCallStatsResponse } from "../../gen/anchorhold/admin/v1/cluster_service_pb.js";
import { type Credential, within } from "../api.js";
import { type Child, el, table } from "../dom.js";
import { thousands } from "../format.js";
import { nodeName, shardName } from "../topology.js";

/** Unset before the first answer; `failed` if the last call had none. */
export type CallStats = GetCallStatsResponse | "failed" | undefined;

const ROWS_MAX = 8;
const HEADINGS = ["Calls/s", "Errors/s", "Overloaded/s", "p50", "p99"];

export function readCallStats(admin: Credential, signal: AbortSignal): Promise<CallStats> {
  return admin.client(ClusterService).getCallStats({}, within(signal)).catch(() => "failed" as const);
}

export function callTables(stats: CallStats): Child[] {
  if (!stats) return [el("p.hint", "Loading…")];
  if (stats === "failed") return [el("p.error", "The node did not report its calls. Trying again…")];
  const scope = el("p.hint",
    `Calls to ${nodeName(stats.nodeId)}, which serves this page, in the last 5 to 10 s. `,
    el("code", "anchorhold top"), " shows all nodes.");
  if (stats.accounts.length === 0) return [el("p", "No calls."), scope];
  const row = (name: Child, counts: CallCounts | undefined): Child[] => [name, ...figures(stats, counts)];
  const accounts = stats.accounts.slice(0, ROWS_MAX).map(({ account, name, counts }) => row(name || String(account), counts));
  const shards = stats.shards.slice(0, ROWS_MAX).map(({ shardId, counts }) => row(shardName(shardId), counts));
  return [
    el("div.columns",
      table(["Account", ...HEADINGS], [row(el("strong", "All"), stats.total), ...accounts]),
      shards.length > 0 && table(["Shard", ...HEADINGS], shards),
    ),
    scope,
  ];
}

function figures({ window, latencyBoundsUs }: GetCallStatsResponse, counts: CallCounts | undefined): string[] {
  if (!counts) return [];
  const seconds = Math.max(1, window ? durationMs(window) / 1000 : 0);
  const rates = [counts.calls, counts.errors, counts.overloaded].map((count) => amount(Number(count) / seconds));
  const latencies = [0.5, 0.99].map((share) => {
    const bound = latencyBoundsUs[percentileBucket(counts.latencyCounts, share)];
    return bound === undefined ? "" : `${amount(bound / 1000)} ms`;
  });
  return [...rates, ...latencies];
}

/** The first bucket up to which this share of the calls is counted; -1 if there are none. */
function percentileBucket(counts: number[], share: number): number {
  const wanted = share * counts.reduce((sum, count) => sum + count, 0);
  let seen = 0;
  return counts.findIndex((count) => count > 0 && (seen += count) >= wanted);
}

function amount(value: number): string {
  return value === 0 || value >= 10 ? thousands(Math.round(value)) : value.toFixed(1);
}
