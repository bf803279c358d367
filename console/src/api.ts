// Clients for one credential, and what their errors mean. The TypeScript SDK makes the calls.
//
// A credential lives only in its SDK client, and leaves it only as a request header.

import {
  create, type DescMethod, type DescService, fromJson, type JsonValue, type MessageInitShape, type MessageShape, toJson,
} from "@bufbuild/protobuf";
import { AnchorholdError, Client as SdkClient } from "anchorhold";
import { ClusterService, type WhoAmIResponse } from "../gen/anchorhold/admin/v1/cluster_service_pb.js";

export { sleep } from "anchorhold";

/** Options of every call but `Watch`. */
export interface CallOptions {
  signal: AbortSignal;
  timeoutMs: number;
}

type Call<Method extends DescMethod> = (request: MessageInitShape<Method["input"]>, options: Partial<CallOptions>) =>
  Method["methodKind"] extends "unary" ? Promise<MessageShape<Method["output"]>> : AsyncIterable<MessageShape<Method["output"]>>;

/** A service's methods, with the generated messages: the SDK has no types for the administrator's. */
type Client<Service extends DescService> = { [Name in keyof Service["method"]]: Call<Service["method"][Name]> };

/** A key or token that the node has accepted. */
export interface Credential {
  who: WhoAmIResponse;
  client: <Service extends DescService>(service: Service) => Client<Service>;
}

/** The credentials in use. Aborting `signal` ends all work that was started with them. */
export interface Session {
  account: Credential | undefined;
  admin: Credential | undefined;
  signal: AbortSignal;
  /** Ends the session if `error` says that the credential is not valid any more. */
  checkRefusal: (credential: Credential, error: unknown) => void;
}

const CALL_TIMEOUT_MS = 8000;

/** Such a token cannot search, count or watch. */
export function isForKnownIds({ who }: Credential): boolean {
  return who.scope?.kind.case === "knownIds" || who.scope?.kind.case === "knownIdsWithMaps";
}

export function within(signal: AbortSignal): CallOptions {
  return { signal, timeoutMs: CALL_TIMEOUT_MS };
}

function clientOf<Service extends DescService>(sdk: SdkClient, service: Service): Client<Service> {
  const calls = service.methods.map(({ name, localName, methodKind, input, output }) => {
    const write = (request: Record<string, unknown>): object => toJson(input, create(input, request)) as object;
    const read = (response: object): unknown => fromJson(output, response as JsonValue, { ignoreUnknownFields: true });
    const unary = async (request: Record<string, unknown>, options: CallOptions): Promise<unknown> =>
      read(await sdk.call(name as Parameters<SdkClient["call"]>[0], write(request), options));
    async function* watch(request: Record<string, unknown>, options: CallOptions): AsyncIterable<unknown> {
      for await (const response of sdk.watch(write(request), options)) yield read(response);
    }
    return [localName, methodKind === "unary" ? unary : watch];
  });
  return Object.fromEntries(calls) as Client<Service>;
}

/** Asks the node whom `secret` belongs to. Throws if the node refuses it. */
export async function authenticate(secret: string): Promise<Credential> {
  // Relative to the page, so that it works below a reverse proxy's path.
  const endpoints = [new URL("..", location.href).href];
  // No retries: the pages poll, and show a failure at once.
  const sdk = new SdkClient({ endpoints, token: secret, timeoutMs: CALL_TIMEOUT_MS, retry: false });
  const who = await clientOf(sdk, ClusterService).whoAmI({}, {});
  return { who, client: (service) => clientOf(sdk, service) };
}

/** The Connect code, such as `unauthenticated`. */
export function codeOf(error: unknown): string {
  return error instanceof AnchorholdError ? error.code : "unknown";
}

/** Whether the credential is of no further use: it is revoked or expired, or its subject is blocked. */
export function isRefusal(error: unknown): boolean {
  return codeOf(error) === "unauthenticated" || (error instanceof AnchorholdError && error.reason === "SUBJECT_BLOCKED");
}

/** Whether an item's error says that the caller sees no such anchor: its code is NOT_FOUND or PERMISSION_DENIED. */
export function isAbsent({ code }: { code: number }): boolean {
  return code === 5 || code === 7;
}

/** Whether no answer came at all. An error that a node has sent has no cause. */
export function isUnreachable(error: unknown): boolean {
  return error instanceof AnchorholdError && error.failure.outcome === "unknown" && error.cause !== undefined;
}

export function explain(error: unknown): string {
  if (isUnreachable(error)) return "The node does not answer.";
  const text = error instanceof Error ? error.message : String(error);
  return sentence(error instanceof AnchorholdError ? error.failure.message : text);
}

export function sentence(message: string): string {
  return `${message.charAt(0).toUpperCase()}${message.slice(1)}${message.endsWith(".") ? "" : "."}`;
}

/** A function, because TypeScript takes `signal.aborted` as unchanged across an `await`. */
export function isAborted(signal: AbortSignal): boolean {
  return signal.aborted;
}
