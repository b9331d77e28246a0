// The results of changes for their keys' TTLs and owners.
import type { Remark } from "../lifetime";

const styles = { plain: "skipped", warning: "meanwhile skipped", refusal: "problem" } as const;

export function Review({ remarks }: { remarks: Remark[] }) {
  return <>{remarks.map(({ level, text }) => <p key={text} class={styles[level]} role={level === "refusal" ? "alert" : undefined}>{text}</p>)}</>;
}
