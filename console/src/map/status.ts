// Says whether what the page shows is live, in the same words on the map, on the plan and above the results.

import { isForKnownIds } from "../api.js";
import { type Child, el } from "../dom.js";
import { counted } from "../format.js";
import type { Store } from "./store.js";

const LIVENESS = {
  connecting: ["idle", "Connecting"],
  live: ["good", "Live"],
  busy: ["warn", "Many changes: reloading every few seconds"],
  interrupted: ["bad", "Not live"],
} as const;

/** Empty if no view is followed. */
export function livenessOf(store: Store): Child[] {
  const [tone, text] = LIVENESS[store.liveness];
  return store.view ? [el(`span.dot.${tone}`), el("strong", text)] : [];
}

export function mapStatus(store: Store): Child[] {
  const { session, contents } = store;
  if (!session?.account) return session?.admin ? ["Shards only: the admin key cannot read anchors"] : [];
  if (isForKnownIds(session.account)) return ["This token reads only anchors whose ids it knows. Search for an id"];
  if (session.account.who.scope?.kind.case === "localSpace") return ["This token is confined to a local space, which is not on the map"];
  if (store.space !== undefined) return [];
  const problem = store.problemOf("view");
  if (problem) return [...livenessOf(store), el("span", `Anchors cannot be read. ${problem} Trying again…`)];
  if (!contents) return [el("span.spinner"), "Loading anchors…"];
  const { total, gap } = contents;
  const number = total === 0 && !gap ? "No anchors" : counted(total, "anchor");
  return [...livenessOf(store), el("span", `${gap ? "At least " : ""}${number} in this area`), gap && el("span.error", gap)];
}

export function resultsStatus(store: Store): Child {
  const problem = store.problemOf("found") ?? store.problemOf("open");
  return store.liveness === "interrupted" && el("p.error.outdated", `Not live: this may be out of date. ${problem ?? ""}`);
}
