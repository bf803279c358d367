// The sign-in dialog. Keys stay in the page's memory: a reload signs out.

import { authenticate, type Credential, explain, isRefusal, type Session } from "./api.js";
import { byId, inputById, update } from "./dom.js";

/** A larger file is not a key file. */
const KEY_FILE_BYTES_MAX = 16_384;

/** The node's message for a malformed key speaks of headers. */
function refusal(error: unknown): string {
  const message = explain(error);
  return message.includes("Bearer") ? "This is not a whole key or token. Keys start with ahk_ or aha_." : message;
}

export class SignIn {
  private readonly dialog = byId("sign-in") as HTMLDialogElement;
  private readonly fields = { account: inputById("account-key"), admin: inputById("admin-key") };
  private account: Credential | undefined;
  private admin: Credential | undefined;
  private running = new AbortController();

  constructor(private readonly onSession: (session: Session) => void) {
    byId("sign-in-form").addEventListener("submit", (event) => {
      event.preventDefault();
      void this.submit();
    });
    byId("sign-in-cancel").addEventListener("click", () => this.dialog.close());
    byId("choose-files").addEventListener("click", () => byId("key-files").click());
    byId("key-files").addEventListener("change", () => void this.readFiles());
    this.dialog.addEventListener("close", () => {
      for (const field of Object.values(this.fields)) field.value = "";
      if (!this.account && !this.admin) this.open();
    });
  }

  open(problem = ""): void {
    const inUse = "In use. Leave empty to keep it.";
    this.fields.account.placeholder = this.account ? inUse : "ahk_…";
    this.fields.admin.placeholder = this.admin ? inUse : "aha_…";
    byId("sign-in-cancel").hidden = !this.account && !this.admin;
    byId("sign-in-error").textContent = problem;
    if (!this.dialog.open) this.dialog.showModal();
    (this.account && !this.admin ? this.fields.admin : this.fields.account).focus();
  }

  private async readFiles(): Promise<void> {
    const chooser = inputById("key-files");
    byId("sign-in-error").textContent = "";
    for (const file of [...(chooser.files ?? [])]) {
      const text = file.size <= KEY_FILE_BYTES_MAX ? await file.text().catch(() => "") : "";
      const secret = text.trim().split("\n")[0] ?? "";
      if (secret.startsWith("aha_")) this.fields.admin.value = secret;
      else if (/^(ahk_|eyJ)/.test(secret)) this.fields.account.value = secret;
      else update(byId("sign-in-error"), `${file.name} holds no key or token.`);
    }
    chooser.value = "";
    byId("sign-in-submit").focus();
  }

  private async submit(): Promise<void> {
    const [error, submit] = [byId("sign-in-error"), byId("sign-in-submit")];
    const filled = Object.values(this.fields).filter((field) => field.value.trim() !== "");
    error.textContent = filled.length === 0 ? "Enter at least one key." : "";
    if (filled.length === 0) return;
    submit.textContent = "Signing in…";
    const accepted: Credential[] = [];
    for (const field of filled) {
      try {
        accepted.push(await authenticate(field.value.trim()));
      } catch (failure) {
        error.textContent = `${field === this.fields.admin ? "Admin key" : "API key or token"}: ${refusal(failure)}`;
        field.select();
        break;
      }
    }
    submit.textContent = "Sign in";
    if (accepted.length < filled.length) return;
    // The node says what kind each one is, so a key in the wrong field works too.
    this.admin = accepted.find((it) => it.who.admin) ?? this.admin;
    this.account = accepted.find((it) => !it.who.admin) ?? this.account;
    this.dialog.close();
    this.start();
  }

  private start(): void {
    this.running.abort();
    this.running = new AbortController();
    const { signal } = this.running;
    const checkRefusal = (credential: Credential, error: unknown): void => {
      if (signal.aborted || !isRefusal(error)) return;
      if (credential === this.admin) this.admin = undefined;
      else this.account = undefined;
      this.start();
      const name = credential.who.admin ? "admin key" : "API key or token";
      this.open(`The ${name} is not accepted any more. ${explain(error)}`);
    };
    this.onSession({ account: this.account, admin: this.admin, signal, checkRefusal });
  }
}
