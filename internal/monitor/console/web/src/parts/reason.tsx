// The reason for a change, which an audited bucket records with its writer.
import { type Bucket, settingsOf } from "../store";
import { Field } from "./ui";

export function Reason(p: { bucket: Bucket; value: string; onInput: (reason: string) => void }) {
  if (!settingsOf(p.bucket).audit) return null;
  return (
    <Field label="Reason" hint="Optional. It is shown in the history">
      <input value={p.value} onInput={(e) => p.onInput(e.currentTarget.value)} />
    </Field>
  );
}
