// The size and real reach of a bucket's retention window.
import { roughSpan, size, span } from "../format";
import { type Bucket, retentionWindowOf } from "../store";

export function Retained({ bucket }: { bucket: Bucket }) {
  const w = retentionWindowOf(bucket);
  if (!w) return bucket.info.config.metadata?.["cleat.retain"] ? <span>retained size unknown</span> : null;
  const used = `(${size(w.bytes)} of old values)`;
  if (!w.shortened) return <span title={`The retention window is set to ${span(w.length)}`}>undo covers the last {roughSpan(w.reach)} {used}</span>;
  const advice = `The size bound of ${size(w.max_bytes)} shortens the window. Raise it with: cleat kv edit ${bucket.name} --retain-bytes SIZE`;
  return <span class="bad" title={advice}>undo covers only {roughSpan(w.reach)} of {span(w.length)} {used}</span>;
}
