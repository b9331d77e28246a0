// A key on one line. If it does not fit, its middle is left out, because related keys differ mostly at their ends.

/** headLength is the number of leading characters that stay visible. */
const headLength = 6;
/** wholeLengthMax is the length of a key that fits even on a phone. */
const wholeLengthMax = 16;

export function KeyName({ name, gone }: { name: string; gone?: boolean }) {
  const head = name.length <= wholeLengthMax ? name : [...name].slice(0, headLength).join("");
  return (
    <span class={gone ? "key gone" : "key"} title={name}>
      {head}
      {head !== name && <span class="tail" style={{ maxWidth: `calc(100% - ${headLength}ch - 1px)` }}><bdi dir="ltr">{name.slice(head.length)}</bdi></span>}
    </span>
  );
}
