import { useState } from "preact/hooks";
import type { Credentials } from "../session";
import { useAction } from "../parts/action";
import { Field, Footer, Submit } from "../parts/ui";

const kinds: [Credentials["kind"], string][] = [
  ["password", "Password"], ["creds", "Creds file"], ["token", "Token"], ["nkey", "NKey"], ["none", "None"],
];

/** SignInForm asks for what clients authenticate with. It is cleared with the page, and stored nowhere. */
export function SignInForm(p: { label: string; onSignIn: (c: Credentials) => Promise<void> }) {
  const [kind, setKind] = useState<Credentials["kind"]>("password");
  const action = useAction();
  const submit = async (e: SubmitEvent) => {
    e.preventDefault();
    const form = e.currentTarget as HTMLFormElement;
    const d = new FormData(form);
    const text = (name: string) => String(d.get(name) ?? "");
    const file = d.get("file");
    await action.attempt(async () => {
      switch (kind) {
        case "password":
          return p.onSignIn({ kind, user: text("user"), password: text("password") });
        case "token":
          return p.onSignIn({ kind, token: text("token") });
        case "nkey":
          return p.onSignIn({ kind, seed: text("seed") });
        case "creds":
          if (!(file instanceof File) || file.size === 0) throw new Error("Choose a creds file.");
          return p.onSignIn({ kind, text: await file.text() });
        case "none":
          return p.onSignIn({ kind });
      }
    });
  };
  return (
    <form onSubmit={submit}>
      <div class="choice" role="radiogroup" aria-label="Authentication method">
        {kinds.map(([k, title]) => (
          <label key={k}>
            <input type="radio" name="kind" checked={k === kind} onChange={() => { setKind(k); action.clear(); }} />
            {title}
          </label>
        ))}
      </div>
      <div class="fields" key={kind}>
        {kind === "password" && (
          <>
            <Field label="User"><input name="user" autocomplete="username" autofocus required /></Field>
            <Field label="Password"><input name="password" type="password" autocomplete="current-password" /></Field>
          </>
        )}
        {kind === "token" && <Field label="Token"><input name="token" type="password" autocomplete="off" required /></Field>}
        {kind === "nkey" && <Field label="Seed" hint="Starts with SU. The seed never leaves the browser."><input name="seed" type="password" autocomplete="off" required /></Field>}
        {kind === "creds" && <Field label="File" hint="The server receives the JWT and a signature, but not the private key."><input name="file" type="file" accept=".creds,text/plain" /></Field>}
        {kind === "none" && <p class="quiet">For servers that do not require authentication.</p>}
      </div>
      <Footer action={action}><Submit busy={action.busy}>{p.label}</Submit></Footer>
    </form>
  );
}

export function SignIn(p: { problem: string; onSignIn: (c: Credentials) => Promise<void> }) {
  return (
    <main class="signin">
      <h1 class="logo">cleat</h1>
      {p.problem && <p class="problem" role="alert">{p.problem}</p>}
      <SignInForm label="Sign in" onSignIn={p.onSignIn} />
      <p class="quiet">The console uses this user's permissions. <a href="../">Monitoring</a> requires no sign-in.</p>
    </main>
  );
}
