// The warning of values that contradict the shape of a nested file.
import { plural } from "../format";
import { contradictions, type Write } from "../shape";
import type { Bucket } from "../store";
import { useLoad } from "./load";

/** useContradictions is null until the shapes have been read for this version of the writes. */
export function useContradictions(b: Bucket, writes: Write[], version: unknown): string[] | null {
  const { value } = useLoad(async () => ({ version, problems: await contradictions(b, writes) }), [version]);
  return value && value.version === version ? value.problems : null;
}

export function Contradictions({ problems }: { problems: string[] | null }) {
  if (!problems?.length) return null;
  return (
    <p class="problem" role="alert">
      {problems[0]}{problems.length > 1 && `, like ${plural(problems.length - 1, "more key", "more keys")}`}. Hosts that export the file would keep their old
      one, and get no further changes until you correct this.
    </p>
  );
}
