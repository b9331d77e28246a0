// The preview of a rollback, and its outcome.
import { useMemo, useState } from "preact/hooks";
import { checkFence, FenceBroken } from "../fence";
import { count, plural } from "../format";
import { type Moment, planRollback } from "../past";
import { batchesOf, commitInBatches, mayEvict } from "../txn";
import { tell } from "../session";
import type { Bucket } from "../store";
import { useAction } from "../parts/action";
import { useLoad } from "../parts/load";
import { Reason } from "../parts/reason";
import { Accept, Cancel, Dialog, Empty, Footer, Loading, Problem } from "../parts/ui";
import { ChangeList } from "./changes";

const skippedShownMax = 20;

/** Target is what the user has chosen to roll back. bucket is as it was then, because the moment belongs to that history. */
export interface Target {
  bucket: Bucket;
  pattern: string;
  at: Moment;
  followsGap?: boolean;
  name: string;
}

export function RollbackDialog(p: Target & { onClose: () => void }) {
  const [attempt, setAttempt] = useState(0);
  const [reason, setReason] = useState(""); // It outlasts a failed attempt.
  return (
    <Dialog title={`Roll back ${p.pattern === ">" ? p.bucket.name : p.pattern} to ${p.name}`} wide onClose={p.onClose}>
      {p.followsGap && <GapHint bucket={p.bucket} pattern={p.pattern} />}
      <Preview key={attempt} {...p} reason={reason} onReason={setReason} onAgain={() => setAttempt(attempt + 1)} />
    </Dialog>
  );
}

function Preview(p: { bucket: Bucket; pattern: string; at: Moment; followsGap?: boolean; reason: string; onReason: (reason: string) => void; onClose: () => void; onAgain: () => void }) {
  const planning = useMemo(() => planRollback(p.bucket, p.pattern, p.at), []); // Only the user may replace a plan.
  const { value: plan, error } = useLoad(() => planning, []);
  const [done, setDone] = useState(0);
  const action = useAction();
  const flag = p.at.before ? `--before ${p.at.before}` : `--to ${p.at.time ?? p.at.revision}`;
  if (!plan) {
    return (
      <>
        {error ? <Problem error={error} /> : <Loading text="Comparing with the present…" />}
        {isOutside(error) && <BackupHint bucket={p.bucket} pattern={p.pattern} flag={p.followsGap ? "--before REVISION" : flag} />}
        <Footer><Cancel label="Close" />{error !== null && <button type="button" onClick={p.onAgain}>Preview again</button>}</Footer>
      </>
    );
  }
  const { changes, skipped } = plan;
  const transactions = batchesOf(plan.changes).length;
  const failed = Boolean(action.error);
  const othersChanged = action.error instanceof FenceBroken;
  const run = () =>
    action.run(async (stop) => {
      if (!othersChanged) await checkFence(p.bucket, plan.fence, changes);
      const evicts = await mayEvict(p.bucket, changes, p.reason); // The bucket may have filled up since the preview.
      await commitInBatches(p.bucket, plan.changes, setDone, p.reason, stop);
      tell(`Rolled back ${plural(changes.length, "key")}.${evicts ? " The bucket is nearly full, so that may have evicted keys." : ""}`, evicts);
      p.onClose();
    });
  const warnings = (
    <>
      {skipped.length > 0 && (
        <p class="meanwhile skipped">
          Skipped, because a rollback cannot restore them:{" "}
          {skipped.slice(0, skippedShownMax).map((s) => `${s.key} (${s.reason})`).join(", ")}
          {skipped.length > skippedShownMax && ` and ${count(skipped.length - skippedShownMax)} more`}
        </p>
      )}
      {plan.shapeRisk && (
        <p class="problem">
          {plan.shapeRisk} This command keeps nested files whole: <Command name="rollback" bucket={p.bucket} pattern={p.pattern} flags={flag} />
        </p>
      )}
      {plan.mayEvict && (
        <p class="problem">
          The bucket is nearly full and discards old values, so the rollback may evict keys. Raise its limit first, or use this command,
          which checks the selected keys afterward: <Command name="rollback" bucket={p.bucket} pattern={p.pattern} flags={flag} />
        </p>
      )}
    </>
  );
  const confirmed = `${count(done)} of ${plural(changes.length, "key")} confirmed as rolled back.`;
  const outcome = <p role="status">{confirmed}{failed && " A new preview shows the remaining changes."}</p>;
  return (
    <>
      {changes.length > 0 ? <ChangeList changes={changes} finished={done} /> : <Empty title="No changes"><p>There is nothing that a rollback can restore.</p></Empty>}
      {skipped.some((s) => s.reason === "purged") && <BackupHint bucket={p.bucket} pattern={p.pattern} flag={flag} />}
      {skipped.some((s) => s.reason === "expired") && p.bucket.info.config.max_age > 0 && (
        <p class="quiet">If the bucket's TTL is a mistake, change it in the bucket's settings first.</p>
      )}
      {changes.length > 0 && (
        <p class="quiet">
          The rollback writes new revisions {transactions === 1 ? "in one atomic transaction" : `in ${transactions} transactions, each of them atomic`}.
          It stops if a key changed after this preview.
        </p>
      )}
      {changes.length > 0 && <Reason bucket={p.bucket} value={p.reason} onInput={p.onReason} />}
      <Footer action={action} says={(failed && !othersChanged) || action.busy ? outcome : warnings}>
        {action.busy && <progress value={done} max={changes.length} />}
        {othersChanged && <Accept class="left" disabled={action.busy} onAccept={run}>Roll back, and keep those keys</Accept>}
        <Cancel autofocus label={failed || changes.length === 0 ? "Close" : "Cancel"} />
        {failed && <button type="button" class="main" onClick={p.onAgain}>Preview again</button>}
        {!failed && changes.length > 0 && <Accept class="main" disabled={action.busy} onAccept={run}>Roll back {plural(changes.length, "key")}</Accept>}
      </Footer>
    </>
  );
}

/** isOutside reports whether a read failed because the bucket no longer has that state. */
export const isOutside = (error: unknown) => String(error).includes("outside the retention window");

/** BackupHint names the command that reaches a moment which the bucket no longer has. Backups have no keys of a mirror. */
export function BackupHint(p: { bucket: Bucket; pattern: string; flag: string; undoes?: boolean }) {
  if (p.bucket.mirror) return null;
  return (
    <p class="quiet">
      {p.undoes ? "To undo a mistake and all later changes from a backup: " : "A backup may have that state: "}
      <Command name="rollback" bucket={p.bucket} pattern={p.pattern} flags={`${p.flag} --from-backup TARGET`} />
    </p>
  );
}

/** GapHint sends the user to a backup's log, because a gap may hide the first changes of a mistake. */
export function GapHint(p: { bucket: Bucket; pattern: string }) {
  if (p.bucket.mirror) return null;
  return (
    <p class="quiet">
      The list has a gap before this change, so the mistake may have begun earlier. First look for its start in a backup:{" "}
      <Command name="log" bucket={p.bucket} pattern={p.pattern} flags="--from-backup TARGET" />
    </p>
  );
}

/** Command shows a command line for the keys that match a pattern. */
export function Command(p: { name: string; bucket: Bucket; pattern: string; flags: string }) {
  return <code>cleat kv {p.name} {p.bucket.name} '{p.pattern}' {p.flags}</code>;
}
