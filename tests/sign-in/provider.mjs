// An OpenID provider on loopback, from npm's oidc-provider, and a user who signs in to it.

import assert from "node:assert/strict";
import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer, request } from "node:https";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

export const LONG_GROUP = `CN=${"x".repeat(70)}`;
const CLIENT = { client_id: "app", redirect_uri: "https://app.invalid/done" };

export class IdentityProvider {
  url = "";
  #server;
  #ca;
  #access = {};

  /** @param {{ cert: Buffer, key: Buffer, ca: Buffer }} tls */
  constructor({ cert, key, ca }) {
    this.#server = createServer({ cert, key });
    this.#ca = ca;
  }

  async start() {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    this.url = `https://127.0.0.1:${this.#server.address().port}`;
    this.rotate();
  }

  /** Serves with new keys, which withdraws the old ones. */
  rotate() {
    const keys = [
      generateKeyPairSync("rsa", { modulusLength: 2048 }),
      generateKeyPairSync("ec", { namedCurve: "P-256" }),
      generateKeyPairSync("ec", { namedCurve: "P-521" }),
      generateKeyPairSync("ed25519"),
    ].map((pair) => pair.privateKey.export({ format: "jwk" }));
    const { client_id, redirect_uri } = CLIENT;
    const provider = new Provider(this.url, {
      jwks: { keys },
      clients: [{ client_id, redirect_uris: [redirect_uri], token_endpoint_auth_method: "none" }],
      extraTokenClaims: () => ({ groups: ["AR editors", LONG_GROUP] }),
      features: { resourceIndicators: { getResourceServerInfo: () => this.#access } },
    });
    this.#server.removeAllListeners("request").on("request", provider.callback());
  }

  /** Drops every request until the next rotation. It keeps its port. */
  fail() {
    this.#server.removeAllListeners("request").on("request", (asked) => asked.socket.destroy());
  }

  stop() {
    this.#server.close().closeAllConnections();
  }

  /**
   * Runs the authorization code flow with PKCE.
   * @param {{ alg?: string, audience?: string, format?: string, dpop?: boolean }} options
   * @returns {Promise<string>} the access token
   */
  async signIn({ alg = "RS256", audience = "anchorhold", format = "jwt", dpop = false } = {}) {
    this.#access = { scope: "anchors", audience, accessTokenFormat: format, jwt: { sign: { alg } } };
    const [cookies, verifier] = [new Map(), randomUUID() + randomUUID()];
    const common = { ...CLIENT, resource: "urn:anchorhold" };
    const query = new URLSearchParams({
      ...common,
      response_type: "code",
      scope: "openid anchors",
      code_challenge: createHash("sha256").update(verifier).digest("base64url"),
      code_challenge_method: "S256",
    });
    let step = await this.#send(`/auth?${query}`, cookies);
    for (const form of [{ prompt: "login", login: "ann" }, { prompt: "consent" }]) {
      step = await this.#send(step.location, cookies, form);
      step = await this.#send(step.location, cookies);
    }
    const code = new URL(step.location).searchParams.get("code");
    const form = { ...common, grant_type: "authorization_code", code, code_verifier: verifier };
    const headers = dpop ? { dpop: proof(`${this.url}/token`) } : {};
    return JSON.parse((await this.#send("/token", cookies, form, headers)).body).access_token;
  }

  /**
   * @param {string} path
   * @param {Map<string, string>} cookies
   * @param {Record<string, string>} [form]
   * @param {Record<string, string>} [more] further headers
   */
  async #send(path, cookies, form, more = {}) {
    const url = new URL(path, this.url);
    assert.equal(url.origin, this.url, path);
    const cookie = [...cookies.values()].join("; ");
    const headers = { cookie, "content-type": "application/x-www-form-urlencoded", ...more };
    const sent = request(url, { method: form ? "POST" : "GET", headers, ca: this.#ca, agent: false });
    const [response] = await once(sent.end(String(new URLSearchParams(form))), "response");
    for (const line of response.headers["set-cookie"] ?? []) {
      cookies.set(line.split("=")[0], line.split(";")[0]);
    }
    const body = await text(response);
    assert.ok(response.statusCode < 400, body);
    return { location: response.headers.location, body };
  }
}

/**
 * A DPoP proof for a POST (RFC 9449).
 * @param {string} url
 */
function proof(url) {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const parts = [
    { typ: "dpop+jwt", alg: "ES256", jwk: publicKey.export({ format: "jwk" }) },
    { jti: randomUUID(), htm: "POST", htu: url, iat: Math.floor(Date.now() / 1000) },
  ];
  const signed = parts.map((it) => Buffer.from(JSON.stringify(it)).toString("base64url")).join(".");
  const signature = sign("sha256", Buffer.from(signed), { key: privateKey, dsaEncoding: "ieee-p1363" });
  return `${signed}.${signature.toString("base64url")}`;
}
