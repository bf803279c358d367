// The console's entry point: the header, the two pages, and the notice for a node or shards that do not answer.

import { Health } from "../gen/anchorhold/admin/v1/cluster_service_pb.js";
import { AccessRole } from "../gen/anchorhold/v1/token_service_pb.js";
import { explain, isForKnownIds, isUnreachable, type Session } from "./api.js";
import { healthTone } from "./cluster/history.js";
import { ClusterPage } from "./cluster/page.js";
import { badge } from "./cluster/regions.js";
import { byId, el, update, withAttributes } from "./dom.js";
import { clock, counted, distance, utc, words } from "./format.js";
import { MapPage } from "./map/page.js";
import { SignIn } from "./sign-in.js";
import { followTheme } from "./theme.js";
import { followTopology, nodeName, readCluster, readRoutes, type Topology } from "./topology.js";
import { zoneKey, Zones } from "./zones.js";

const OTHER_NODES_MAX = 5;

const zones = new Zones();
const mapPage: MapPage = new MapPage(followTheme((theme) => mapPage.setTheme(theme)), zones);
const clusterPage = new ClusterPage(zones);
const signIn = new SignIn(start);

function start(session: Session): void {
  let last: Topology | undefined;
  showIdentity(session);
  clearOutage();
  update(byId("health"));
  mapPage.start(session);
  clusterPage.start(session);
  const show = (topology: Topology, silent = 0): void => {
    last = topology;
    zones.learn(topology.places.values());
    if (silent > 0) showSilentShards(silent, topology);
    else clearOutage();
    const health = topology.health?.status.health;
    update(byId("health"), health !== undefined && badge(healthTone(health), words(Health[health])));
    mapPage.setTopology(topology);
    clusterPage.setTopology(topology);
  };
  const { account, admin } = session;
  if (admin) followTopology(session, admin, readCluster, show, (error) => showOutage(error, last));
  // The node would take such a token's probes for guessed ids.
  if (!account || isForKnownIds(account)) return;
  followTopology(session, account, readRoutes, (routes) => {
    mapPage.setQuorum(routes.silent === 0 ? routes.askedAt : undefined);
    if (!admin) show(routes, routes.silent);
  }, (error) => {
    mapPage.setQuorum(undefined);
    if (!admin) showOutage(error, last);
  });
}

function showSilentShards(silent: number, { shards }: Topology): void {
  document.body.classList.remove("stale");
  update(byId("outage"),
    el("strong", `No answer from ${silent} of the account's ${counted(shards.length, "shard")}. `),
    "Their anchors cannot be written, and what you see of them may be out of date. The page keeps trying.",
  );
}

function showIdentity({ account, admin }: Session): void {
  const who = account?.who;
  const scope = who?.scope?.kind;
  const parts = [
    who && `${who.accountName} (${words(AccessRole[who.role])}${who.subject ? ` token of ${who.subject}` : ""})`,
    scope?.case === "area" && `within ${distance(scope.value.radiusM)}`,
    scope?.case === "localSpace" && `space ${scope.value}`,
    scope?.case === "knownIds" && "known ids only",
    scope?.case === "knownIdsWithMaps" && "known ids and their maps",
    admin && (admin.who.adminRole || "admin"),
  ];
  update(byId("identity"), parts.filter(Boolean).join(" · "));
  byId("identity").title = who?.expireTime ? `Expires ${utc(who.expireTime)}` : "";
  byId("sign-out").hidden = !account && !admin;
}

/** The page may call only its own origin, so it offers the other nodes' consoles as links. */
function showOutage(error: unknown, last: Topology | undefined): void {
  const own = last?.places.get(last.nodeId);
  const isNeighbor = (place: { region: string; zone: string }): number => Number(own && zoneKey(own) === zoneKey(place));
  const others = [...(last?.places.values() ?? [])].filter((it) => it !== own).sort((a, b) => isNeighbor(a) - isNeighbor(b));
  const links = others.slice(0, OTHER_NODES_MAX).map((place) => withAttributes(
    el("a", `${nodeName(place.id)} (${zones.name(place)})`),
    { href: `${location.protocol}//${place.address}/console/`, "data-key": place.address },
  ));
  const node = last ? `Node ${nodeName(last.nodeId)}, which serves this page,` : "The node that serves this page";
  update(byId("outage"),
    el("strong", isUnreachable(error) ? `${node} does not answer. ` : `${explain(error)} `),
    last && `You see the state of ${clock(last.time)}. `,
    "The page keeps trying.",
    links.length > 0 && el("span", " Or sign in at another node:", ...links),
  );
  update(byId("health"), badge("idle", "unknown"));
  document.body.classList.add("stale");
}

function clearOutage(): void {
  update(byId("outage"));
  document.body.classList.remove("stale");
}

function showPage(): void {
  const isCluster = location.hash === "#cluster";
  // Not `hidden`: the map keeps its size, and so its view.
  byId("map-page").inert = isCluster;
  byId("cluster-page").hidden = !isCluster;
  byId("map-tab").ariaCurrent = isCluster ? null : "page";
  byId("cluster-tab").ariaCurrent = isCluster ? "page" : null;
  mapPage.followView();
  clusterPage.render();
}

addEventListener("hashchange", showPage);
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target instanceof HTMLInputElement || byId("map-page").inert) return;
  event.preventDefault();
  byId("search").focus();
});
for (const it of document.querySelectorAll(".open-keys")) it.addEventListener("click", () => signIn.open());
byId("sign-out").addEventListener("click", () => location.reload());
byId("starting").remove();
showPage();
signIn.open();
