// The cluster page: health, regions, what is being moved, usage, recent changes and the shards.

import { Health } from "../../gen/anchorhold/admin/v1/cluster_service_pb.js";
import { ReplicaRole } from "../../gen/anchorhold/v1/common_pb.js";
import { isAborted, isForKnownIds, type Session } from "../api.js";
import { byId, type Child, el, swatch, table, update } from "../dom.js";
import { bytes, clock, counted, thousands, words } from "../format.js";
import { nodeName, type Placement, poll, readAccounts, readPlacement, type Shard, shardName, type Topology } from "../topology.js";
import type { Zones } from "../zones.js";
import { type CallStats, callTables, readCallStats } from "./calls.js";
import { type Change, changesBetween, healthTone } from "./history.js";
import { badge, regionCards, withFindings } from "./regions.js";
import { type Usage, usageTable } from "./usage.js";

const CHANGES_MAX = 12;
const ROWS_MAX = 100;
const PROBLEMS_MAX = 5;
/** Reading the usage asks every shard, so it is done in one of so many polls. */
const USAGE_POLLS = 5;

export class ClusterPage {
  private topology: Topology | undefined;
  private placement: Placement | undefined;
  private calls: CallStats;
  private usage: Usage;
  private changes: Change[] = [];
  private isBlind = false;

  constructor(private readonly zones: Zones) {}

  start({ account, admin, signal }: Session): void {
    [this.topology, this.placement, this.changes] = [undefined, undefined, []];
    [this.calls, this.usage] = [undefined, undefined];
    this.isBlind = !admin && !!account && isForKnownIds(account);
    byId("cluster-unseen").hidden = !this.isBlind;
    byId("usage-section").hidden = !admin;
    byId("calls-section").hidden = !admin;
    byId("account-only").hidden = !account || !!admin;
    byId("moves-section").hidden = !admin;
    this.render();
    if (!admin) return;
    void poll(signal, async () => {
      if (byId("cluster-page").hidden) return;
      const [placement, calls] = await Promise.all([readPlacement(admin, signal), readCallStats(admin, signal)]);
      if (isAborted(signal)) return;
      [this.placement, this.calls] = [placement, calls];
      this.render();
    });
    let polls = 0;
    void poll(signal, async () => {
      if (byId("cluster-page").hidden) polls = 0;
      if (byId("cluster-page").hidden || polls++ % USAGE_POLLS !== 0) return;
      const usage = await readAccounts(admin, signal).catch(() => "failed" as const);
      if (isAborted(signal)) return;
      this.usage = usage;
      this.render();
    });
  }

  setTopology(topology: Topology): void {
    if (this.topology) this.changes = [...changesBetween(this.topology, topology).reverse(), ...this.changes].slice(0, CHANGES_MAX);
    this.topology = topology;
    this.render();
  }

  render(): void {
    const { topology } = this;
    byId("cluster-loading").hidden = !!topology || this.isBlind;
    byId("cluster-content").hidden = !topology;
    if (!topology || byId("cluster-page").hidden) return;
    update(byId("summary"), ...summary(topology));
    update(byId("regions"), ...regionCards(topology, this.placement, this.zones));
    update(byId("calls"), ...callTables(this.calls));
    update(byId("usage"), ...usageTable(this.usage));
    update(byId("moves"), ...moves(this.placement));
    const changes = this.changes.map(({ time, tone, text }) => el("li", el("time", clock(time)), el(`span.dot.${tone}`), el("span", text)));
    update(byId("history"), changes.length > 0 ? el("ul.history", ...changes) : el("p.hint", "Nothing has changed since you signed in."));
    update(byId("shard-table"), ...this.shardTable(topology));
  }

  private shardTable({ shards, health }: Topology): Child[] {
    const severity = ({ leader, report }: Shard): number => (leader ? Number(report?.degraded ?? false) : 2);
    const rows = shards.toSorted((a, b) => severity(b) - severity(a)).slice(0, ROWS_MAX).map((shard) => {
      const { id, leader, replicas, report } = shard;
      const members = replicas.toSorted((a, b) => Number(a.nodeId - b.nodeId)).map(({ nodeId, role, live }) => (
        el(live === false ? "s.member" : "span.member", `${nodeName(nodeId)}${role === ReplicaRole.LEARNER ? " (learner)" : ""}`)
      ));
      const led = el("span", swatch(this.zones.color(leader)), leader && `${nodeName(leader.id)} · `, this.zones.name(leader));
      const counts = report && id !== 0n ? [thousands(report.anchors), bytes(report.bytes)] : ["", ""];
      return [el("strong", shardName(id)), led, el("span", ...members), ...(health ? [withFindings(shardState(shard), report?.findings), ...counts] : [])];
    });
    return [
      table(["Shard", "Leader", "Replicas", ...(health ? ["State", "Anchors", "Size"] : [])], rows),
      shards.length > rows.length && el("p.hint", `The first ${rows.length} of ${counted(shards.length, "shard")}, unhealthy ones first.`),
    ];
  }
}

/** In the words of `shard list`. */
function shardState({ leader, report }: Shard): HTMLElement {
  if (report?.quorumLost) return badge("bad", "no quorum");
  if (!leader) return badge("bad", "electing");
  return report?.degraded ? badge("warn", "degraded") : badge("good", "ok");
}

function summary({ health }: Topology): Child[] {
  if (!health) return [];
  const { status } = health;
  const tone = healthTone(status.health);
  const meaning = {
    good: "Every shard has a leader and all its replicas.",
    warn: "Everything is served, but a further failure may not be survived.",
    bad: "Some anchors cannot be written.",
    idle: "",
  }[tone];
  const figure = (value: string, name: string): HTMLElement => el("div.figure", el("strong", value), el("span.muted", name));
  const { problems, notices } = status;
  const more = problems.length > PROBLEMS_MAX ? [`and ${problems.length - PROBLEMS_MAX} more`] : [];
  const lines = [...problems.slice(0, PROBLEMS_MAX), ...more, ...notices];
  return [el(`section.card.summary.${tone}`,
    el("div.verdict", el("h2", el(`span.dot.${tone}`), words(Health[status.health])), el("p.muted", meaning)),
    figure(`${status.zonesUp} / ${status.zones}`, "zones up"),
    figure(`${status.nodesUp} / ${status.nodes}`, "nodes up"),
    figure(`${thousands(status.shards - status.shardsWithoutLeader)} / ${thousands(status.shards)}`, "shards led"),
    figure(thousands(status.anchors), "anchors"),
    figure(bytes(status.bytes), "one copy"),
    lines.length > 0 && el("ul.problems", ...lines.map((line) => el("li", line))),
  )];
}

function moves(placement: Placement | undefined): Child[] {
  if (!placement) return [el("p.hint", "Loading…")];
  const { operators, refusals = [] } = placement;
  if (!operators) return [el("p.error", "The node did not say what is being moved. Trying again…")];
  const running = operators.slice(0, ROWS_MAX).map(({ shardId, reason, steps, stepsTaken }) => el("li",
    el("strong", shardName(shardId)), ` ${reason}`,
    el("ol.steps", ...steps.map((step, at) => el(at < stepsTaken ? "li.done" : "li", step))),
  ));
  const firsts = refusals.filter((it, at) => refusals.findIndex(({ cause }) => cause === it.cause) === at);
  const waiting = firsts.map(({ cause, detail, remedy }) => {
    const shards = new Set(refusals.filter((it) => it.cause === cause).map((it) => it.shardId));
    const advice = remedy !== "" && el("p.hint", `What to do: ${remedy}`);
    return el("li", el("strong", `${counted(shards.size, "shard")} not moved: `), detail || cause, advice);
  });
  const items = [...running, ...waiting];
  return [items.length > 0 ? el("ul.moves", ...items) : el("p.hint", "Nothing is being moved.")];
}
