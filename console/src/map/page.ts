// The map page: connects the store, the canvas, the search box and the list of shards to a session.

import type { Anchor } from "../../gen/anchorhold/v1/anchor_pb.js";
import { codeOf, type Credential, explain, isAborted, isForKnownIds, type Session } from "../api.js";
import { button, byId, type Child, el, inputById, swatch, update, withAttributes } from "../dom.js";
import { counted, thousands } from "../format.js";
import type { Theme } from "../theme.js";
import { readAccounts, type Shard, shardName, type Topology } from "../topology.js";
import type { Zones } from "../zones.js";
import { AnchorLayer } from "./anchor-layer.js";
import { positionOf } from "./anchors.js";
import { Canvas } from "./canvas.js";
import { keyOfId, keysOf, type LonLat } from "./cells.js";
import { readExtent } from "./counts.js";
import { acceptPhotos } from "./photo.js";
import { Results } from "./results.js";
import { extentOf, type Found, keepsFilter, parseQuery, type Query, readLandmarks, search } from "./search.js";
import { boundsOf, shardsOf, spansOf } from "./shard-shapes.js";
import { SpaceList } from "./spaces.js";
import { Store } from "./store.js";
import { suggestExpression } from "./suggestion.js";
import { boundsAround, gridOf } from "./tiles.js";

const SHARDS_LISTED_MAX = 200;

export class MapPage {
  /** Unset if the browser cannot draw it. Searches work without it. */
  private readonly canvas: Canvas | undefined;
  private readonly store = new Store();
  private readonly results: Results;
  private readonly spaces = new SpaceList((space) => void this.find({ kind: "space", space }, true));
  private readonly accounts = byId("account") as HTMLSelectElement;
  private session: Session | undefined;
  private topology: Topology | undefined;
  /** While the results are those of the page's address: what they have replaced. */
  private beforeLink: Parameters<Store["show"]> | undefined;
  private searching = new AbortController();
  /** Set while the first view of an account is being chosen. */
  private opening: AbortSignal | undefined;
  /** How many accounts the cluster had when `accounts` was filled. */
  private accountsListed: number | undefined;

  constructor(theme: Theme, private readonly zones: Zones) {
    try {
      this.canvas = new Canvas(theme, {
        onMove: () => this.followView(),
        onPick: (position) => void this.find({ kind: "near", position }, false),
      });
    } catch {
      update(byId("map"), el("p.empty", "The map needs WebGL 2, which this browser does not offer. Search and the cluster page work without it."));
    }
    const onChoose = (movesMap: boolean) => (id: string): void => void this.find({ kind: "id", id }, movesMap);
    new AnchorLayer(this.store, this.canvas, onChoose(true));
    this.results = new Results(this.store, this.canvas, {
      shardOf: (anchor) => this.shardOf(anchor),
      readLandmarks: async ({ id }) => (this.session?.account ? readLandmarks(this.session.account, id, this.session.signal) : []),
      onChoose: onChoose(false),
      onSearch: (text) => this.type(text),
    });
    this.store.subscribe(() => this.renderFilter());
    acceptPhotos((file) => void this.find({ kind: "photo", file, view: this.results.view, selected: this.store.open?.anchor.id }, true));
    addEventListener("hashchange", ({ oldURL }) => {
      if (!this.followLink() && location.hash === "" && oldURL.includes("#anchor=")) this.leaveLink();
    });
    byId("search-form").addEventListener("submit", (event) => {
      event.preventDefault();
      this.submit(inputById("search").value.trim());
    });
    this.accounts.addEventListener("change", () => this.renderShards());
    document.addEventListener("visibilitychange", () => this.followView());
  }

  start(session: Session): void {
    const isNewAccount = session.account?.who.account !== this.session?.account?.who.account;
    [this.session, this.topology, this.accountsListed] = [session, undefined, undefined];
    this.beforeLink = undefined;
    this.store.start(session);
    this.results.show(undefined, undefined);
    this.spaces.start(session);
    byId("search-form").hidden = !session.account;
    byId("admin-only").hidden = !!session.account || !session.admin;
    if (isNewAccount && session.account && !session.account.who.scope) void this.open(session.account, session.signal);
    this.followView();
    this.renderShards();
    if (this.followLink()) return;
    const scope = session.account?.who.scope?.kind;
    if (scope?.case === "localSpace") void this.find({ kind: "space", space: scope.value }, true);
    if (scope?.case === "area" && scope.value.center) {
      const { center: { longitudeDeg: lon, latitudeDeg: lat }, radiusM } = scope.value;
      this.canvas?.showAround([lon, lat], radiusM);
    }
  }

  setTheme(theme: Theme): void {
    this.canvas?.setTheme(theme);
  }

  setTopology(topology: Topology): void {
    this.topology = topology;
    this.renderShards();
    this.results.render();
    void this.listAccounts(topology.health?.status.accounts);
  }

  /** `confirmedAt` is when all of the account's shards were seen to have a quorum. Unset if one does not answer. */
  setQuorum(confirmedAt: number | undefined): void {
    this.store.setQuorum(confirmedAt);
  }

  followView(): void {
    this.store.setSight(!document.hidden && !byId("map-page").inert, this.canvas && !this.opening ? gridOf(this.canvas.view) : undefined);
  }

  private async listAccounts(count: number | undefined): Promise<void> {
    const { session } = this;
    if (!session?.admin || session.account || count === this.accountsListed) return;
    // After a failure the next poll tries again, and reports what is wrong.
    const accounts = await readAccounts(session.admin, session.signal).catch(() => undefined);
    if (!accounts) return;
    const chosen = this.accounts.value;
    this.accountsListed = count;
    this.accounts.replaceChildren(...accounts.map(({ name, number }) => new Option(name, String(number), false, String(number) === chosen)));
    this.renderShards();
  }

  /** Shows the anchor that the page's address names. Returns whether it names one. */
  private followLink(): boolean {
    const id = new URLSearchParams(location.hash.slice(1)).get("anchor");
    if (!id) return false;
    const { found, filter, open } = this.store;
    const before = this.beforeLink ?? [found, filter, open?.anchor];
    void this.find({ kind: "id", id }, true);
    this.beforeLink = before;
    return true;
  }

  private leaveLink(): void {
    const { beforeLink } = this;
    if (!beforeLink) return;
    this.beforeLink = undefined;
    this.searching.abort();
    this.results.show(...beforeLink);
    if (beforeLink[0]) this.fit(beforeLink[0], undefined);
  }

  /** Searches as if the user had typed `text`. */
  private type(text: string): void {
    inputById("search").value = text;
    this.submit(text);
    byId("search").focus();
  }

  private submit(text: string): void {
    if (location.hash.startsWith("#anchor=")) history.replaceState(null, "", "#");
    if (text === "") {
      this.searching.abort();
      this.results.show(undefined, undefined);
      return;
    }
    try {
      void this.find(parseQuery(text), true);
    } catch (error) {
      this.results.fail(explain(error));
    }
  }

  private renderFilter(): void {
    const query = this.store.filter;
    update(byId("filter"), query && withAttributes(
      button("filter", "tag", () => this.type(""), `Only ${query.text} ×`), { "aria-label": `Remove the filter ${query.text}` },
    ));
  }

  private async find(query: Query, movesMap: boolean): Promise<void> {
    const { session } = this;
    if (!session?.account) return;
    const signal = this.beginSearch(session.signal);
    this.beforeLink = undefined;
    this.results.wait();
    try {
      const found = await search(session.account, query, this.store.filter?.filter ?? {}, signal);
      const extent = await extentOf(session.account, found, signal);
      signal.throwIfAborted();
      this.results.show(found, keepsFilter(query) ? this.store.filter : found.filter);
      if (movesMap) this.fit(found, extent);
    } catch (error) {
      session.checkRefusal(session.account, error);
      const suggestion = query.kind === "filter" && codeOf(error) === "invalid_argument" ? suggestExpression(query.text) : undefined;
      if (!isAborted(signal)) this.results.fail(explain(error), { keepsView: query.kind === "photo", suggestion });
    }
  }

  private fit({ query, hits }: Found, extent: LonLat[] | undefined): void {
    if (query.kind === "photo") {
      void this.results.zoomToSelected();
      return;
    }
    const isOnPlan = this.store.space !== undefined;
    if (isOnPlan) this.results.fitPlan(query.kind === "space" ? extent : undefined);
    if (query.kind === "space") return;
    const only = hits.length === 1 && query.kind !== "near" ? hits[0]?.anchor : undefined;
    const positions = hits.map((it) => positionOf(it.anchor)).filter((it) => !!it);
    if (only && (query.kind === "id" || only.featureMap || isOnPlan)) void this.results.zoomToSelected();
    else this.frame(query.kind === "near" ? [query.position, ...positions] : extent ?? positions);
  }

  private frame(positions: LonLat[]): void {
    if (positions.length > 0) this.canvas?.show(boundsAround(positions), positions.length === 1 ? Math.max(8, this.canvas.zoom) : undefined);
  }

  /** Fits the map to the account's anchors before it loads any, unless the user moves it or searches meanwhile. */
  private async open(account: Credential, sessionSignal: AbortSignal): Promise<void> {
    const signal = this.opening = this.beginSearch(sessionSignal);
    const view = JSON.stringify(this.canvas?.view);
    // If they cannot be counted, the map stays where it is.
    const positions = await readExtent(account, {}, signal).catch(() => []);
    if (!isAborted(signal) && view === JSON.stringify(this.canvas?.view)) this.frame(positions);
    if (this.opening === signal) this.opening = undefined;
    this.followView();
  }

  private beginSearch(sessionSignal: AbortSignal): AbortSignal {
    this.searching.abort();
    this.searching = new AbortController();
    return AbortSignal.any([sessionSignal, this.searching.signal]);
  }

  private shardOf(anchor: Anchor): Child {
    const key = keyOfId(anchor.id);
    const shard = this.topology?.shards.find(({ range }) => range && keysOf(range)[0] <= key && key < keysOf(range)[1]);
    return shard && el("span", swatch(this.zones.color(shard.leader)), this.describe(shard));
  }

  private describe({ id, leader }: Shard): string {
    return `${shardName(id)} · ${this.zones.name(leader)}`;
  }

  private renderShards(): void {
    const account = this.session?.account?.who.account ?? Number(this.accounts.value);
    const shards = account === 0 ? [] : shardsOf(account, this.topology?.shards ?? []);
    const spans = new Map(spansOf(account, shards).map((span) => [span.id, span]));
    this.canvas?.setShards(shards.flatMap((shard) => {
      const span = spans.get(shard.id);
      return span ? [{ ...span, hasLeader: !!shard.leader, label: shardName(shard.id) }] : [];
    }));
    const rows = shards.slice(0, SHARDS_LISTED_MAX).map((shard) => {
      const span = spans.get(shard.id);
      const count = shard.report && el("span.muted", counted(shard.report.anchors, "anchor"));
      const name = el("span.name", swatch(this.zones.color(shard.leader)), this.describe(shard), !span && " · local spaces");
      const key = `${shard.id}/${span?.first ?? ""}/${span?.end ?? ""}`;
      return el("li", span ? button(key, "row", () => this.canvas?.show(boundsOf(span)), name, count) : el("div.row", name, count));
    });
    const isEmpty = this.topology?.health?.status.accounts === 0;
    byId("shards-section").hidden = !this.session?.admin && (!this.session?.account || isForKnownIds(this.session.account));
    update(byId("shards"),
      rows.length > 0 ? el("ul.rows", ...rows) : el("p.hint", isEmpty ? "The cluster has no account yet." : "Loading shards…"),
      shards.length > rows.length && el("p.hint", `And ${thousands(shards.length - rows.length)} more.`),
      rows.length > 0 && !this.session?.admin && el("p.hint", "Add the admin key to see how many anchors each holds."),
    );
  }
}
