// The page's side of one worker.

/** What `Device.open` of the package `anchorhold` takes. */
export interface DeviceModule {
  start: () => Instance;
}

interface Port {
  postMessage: (message: unknown, transfer: ArrayBuffer[]) => void;
  terminate: () => unknown;
}

export class Instance {
  private readonly waiting: { resolve: (reply: Uint8Array<ArrayBuffer>) => void; reject: (error: Error) => void }[] = [];
  private ended: Error | undefined;

  constructor(private readonly worker: Port, module: WebAssembly.Module) {
    worker.postMessage(module, []);
  }

  /** Takes the message's buffer away from the caller. */
  call(message: Uint8Array<ArrayBuffer>): Promise<Uint8Array<ArrayBuffer>> {
    if (this.ended) return Promise.reject(this.ended);
    return new Promise((resolve, reject) => {
      this.worker.postMessage(message, [message.buffer]);
      this.waiting.push({ resolve, reject });
    });
  }

  /** A text says why the module has ended. After a trap its memory is not to be trusted. */
  receive(reply: Uint8Array<ArrayBuffer> | string): void {
    if (typeof reply === "string") this.close(reply);
    else this.waiting.shift()?.resolve(reply);
  }

  close(why = "it was closed"): void {
    const ended = (this.ended ??= new Error(why));
    this.worker.terminate();
    for (const { reject } of this.waiting.splice(0)) reject(ended);
  }
}
