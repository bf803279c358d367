// A client for one user. Its token comes from the backend, and is renewed there.

import { AnchorholdError, Client, sleep } from "anchorhold";

interface Grant {
  token: string;
  /** Empty if the page's own origin serves the API. */
  endpoints: string[];
}

const GRANT_TIMEOUT_MS = 30_000;
/** How long a start waits for the backend if it can do without. */
const START_WAIT_MS = 1500;

/** The backend's answer for a user who was blocked or erased. */
const BLOCKED = 410;
const REFUSALS = [400, 401, 403, BLOCKED];

/** Deletes the user's maps, notes, and what is not sent. */
async function forget(user: string): Promise<void> {
  indexedDB.deleteDatabase(`notes-unsent-${user}`);
  await caches.delete(`notes-maps-${user}`);
}

/** It throws an `AnchorholdError` if the backend refuses the user, so that the client does not retry. */
async function fetchGrant(user: string): Promise<Grant> {
  // The query of the page's address carries the secret of `anchorhold demo --lan`.
  const response = await fetch(`token${location.search}`, {
    method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ user }), signal: AbortSignal.timeout(GRANT_TIMEOUT_MS),
  });
  if (response.status === BLOCKED) await forget(user).catch(() => undefined);
  if (REFUSALS.includes(response.status)) {
    const reason = response.status === BLOCKED ? "SUBJECT_BLOCKED" : "";
    throw new AnchorholdError({ code: "permission_denied", reason, message: await response.text(), retry: "never", outcome: "not_applied" });
  }
  // The client retries by the first status in the text, and a proxy's error page may name others.
  if (!response.ok) throw new Error(`HTTP ${response.status}: ${await response.text()}`);
  const grant = await response.json() as Grant;
  localStorage.setItem("endpoints", JSON.stringify(grant.endpoints));
  return grant;
}

/** If the backend fails or is silent, the app starts on what it has stored, and gets its token later. */
async function firstGrant(user: string): Promise<Partial<Grant> & Pick<Grant, "endpoints">> {
  const remembered = localStorage.getItem("endpoints");
  if (!remembered) return fetchGrant(user);
  const grant = await Promise.race([fetchGrant(user), sleep(START_WAIT_MS)]).catch((error: unknown) => {
    if (error instanceof AnchorholdError) throw error;
  });
  return grant ?? { endpoints: JSON.parse(remembered) as string[] };
}

/** `onRefusal` is called if the backend refuses the user later. */
export async function signIn(user: string, onRefusal: (error: AnchorholdError) => void): Promise<Client> {
  const { token, endpoints } = await firstGrant(user);
  const unused = [token];
  return new Client({
    endpoints: endpoints.length > 0 ? endpoints : location.origin,
    // The client calls this at first, and whenever its token has expired.
    token: () => unused.pop() ?? fetchGrant(user).then((grant) => grant.token, (error: unknown) => {
      if (error instanceof AnchorholdError) onRefusal(error);
      throw error;
    }),
  });
}
