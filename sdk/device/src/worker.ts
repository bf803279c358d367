// Runs the module in a worker. The first message is the compiled module, and each later one a call.
//
// It imports nothing, so that an app can serve this file as it is.

interface Abi {
  memory: WebAssembly.Memory;
  ah_abi_version: () => number;
  ah_new: () => number;
  ah_input: (handle: number, length: number) => number;
  ah_call: (handle: number) => number;
  ah_output: (handle: number) => number;
}

const ABI_VERSION = 1;

/** Returns the function for the worker's messages. It posts a reply, or as text why the module has ended. */
export function serve(post: (reply: Uint8Array | string, transfer: ArrayBuffer[]) => void): (message: unknown) => void {
  let started: Promise<[Abi, number]> | undefined;
  return (message) => {
    if (!started) {
      started = start(message as WebAssembly.Module);
      return;
    }
    started.then(([abi, handle]) => call(abi, handle, message as Uint8Array))
      .then((reply) => post(reply, [reply.buffer]), (error: unknown) => post(String(error), []));
  };
}

async function start(module: WebAssembly.Module): Promise<[Abi, number]> {
  const abi = (await WebAssembly.instantiate(module)).exports as unknown as Abi;
  if (abi.ah_abi_version() !== ABI_VERSION) throw new Error("the module and its worker are of different releases");
  return [abi, abi.ah_new()];
}

function call(abi: Abi, handle: number, message: Uint8Array): Uint8Array<ArrayBuffer> {
  // Memory may grow in any call, which detaches its buffer: read that anew each time.
  const input = abi.ah_input(handle, message.length) >>> 0;
  if (input === 0) throw new RangeError(`a request of ${message.length} bytes is too large: give fewer frames`);
  new Uint8Array(abi.memory.buffer, input).set(message);
  const length = abi.ah_call(handle);
  return new Uint8Array(abi.memory.buffer, abi.ah_output(handle) >>> 0, length).slice();
}

if ("WorkerGlobalScope" in globalThis) {
  const receive = serve((reply, transfer) => postMessage(reply, { transfer }));
  onmessage = ({ data }) => receive(data);
}
