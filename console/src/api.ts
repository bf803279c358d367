// gRPC-web clients for one credential, and what their errors mean.
//
// A credential lives only in the closure of its transport, and leaves it only as a request header.

import type { DescService } from "@bufbuild/protobuf";
import { type Client, Code, ConnectError, createClient, type Interceptor } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import { ClusterService, type WhoAmIResponse } from "../gen/anchorhold/admin/v1/cluster_service_pb.js";

/** Options of every call but `Watch`. */
export interface CallOptions {
  signal: AbortSignal;
  timeoutMs: number;
}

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

export function within(signal: AbortSignal): CallOptions {
  return { signal, timeoutMs: CALL_TIMEOUT_MS };
}

/** Asks the node whom `secret` belongs to. Throws if the node refuses it. */
export async function authenticate(secret: string): Promise<Credential> {
  if (!/^[!-~]+$/.test(secret)) {
    throw new ConnectError("a key or token is one word of ASCII characters", Code.InvalidArgument);
  }
  const authorize: Interceptor = (next) => (request) => {
    request.header.set("authorization", `Bearer ${secret}`);
    return next(request);
  };
  // Relative to the page, so that it works below a reverse proxy's path.
  const baseUrl = new URL("..", location.href).href;
  const transport = createGrpcWebTransport({ baseUrl, interceptors: [authorize] });
  const who = await createClient(ClusterService, transport).whoAmI({}, { timeoutMs: CALL_TIMEOUT_MS });
  return { who, client: (service) => createClient(service, transport) };
}

export function codeOf(error: unknown): Code {
  return ConnectError.from(error).code;
}

/** Whether no answer came at all: `fetch` fails with a TypeError, and a frozen node times out. */
export function isUnreachable(error: unknown): boolean {
  const { code, cause, metadata } = ConnectError.from(error);
  return cause instanceof TypeError || (code === Code.DeadlineExceeded && !metadata.has("grpc-status"));
}

export function explain(error: unknown): string {
  if (isUnreachable(error)) return "The node does not answer.";
  const { rawMessage, code } = ConnectError.from(error);
  const message = rawMessage || Code[code];
  return `${message.charAt(0).toUpperCase()}${message.slice(1)}${message.endsWith(".") ? "" : "."}`;
}

/** Resolves after `ms`, or as soon as `signal` is aborted. */
export function sleep(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      clearTimeout(timer);
      signal.removeEventListener("abort", done);
      resolve();
    };
    const timer = setTimeout(done, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", done);
  });
}

/** A function, because TypeScript takes `signal.aborted` as unchanged across an `await`. */
export function isAborted(signal: AbortSignal): boolean {
  return signal.aborted;
}
