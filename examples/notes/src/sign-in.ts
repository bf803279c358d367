// A client for one user. Its token comes from the backend, and is renewed there.

import { Client } from "anchorhold";

interface Grant {
  token: string;
  /** Empty if the page's own origin serves the API. */
  endpoints: string[];
}

async function fetchGrant(user: string): Promise<Grant> {
  // The query of the page's address carries the secret of `anchorhold demo --lan`.
  const response = await fetch(`token${location.search}`, {
    method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ user }),
  });
  if (!response.ok) throw new Error(await response.text());
  return await response.json() as Grant;
}

export async function signIn(user: string): Promise<Client> {
  const remembered = localStorage.getItem("endpoints");
  const { token, endpoints } = await fetchGrant(user).catch((error: unknown): Partial<Grant> & Pick<Grant, "endpoints"> => {
    // Without a network the app starts on what it has stored, and gets its token later.
    if (error instanceof TypeError && remembered) return { endpoints: JSON.parse(remembered) as string[] };
    throw error;
  });
  localStorage.setItem("endpoints", JSON.stringify(endpoints));
  const unused = [token];
  return new Client({
    endpoints: endpoints.length > 0 ? endpoints : location.origin,
    // The client calls this at first, and whenever its token has expired.
    token: async () => unused.pop() ?? (await fetchGrant(user)).token,
  });
}
