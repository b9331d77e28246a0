// A list of any length, of which only what is visible is drawn.
import type { JSX } from "preact";
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";

const heightMax = 8_000_000; // pixels; browsers draw nothing, or the wrong thing, beyond some 16 million

interface Props {
  length: number;
  row: number; // height
  label: string;
  selected: number; // -1: none
  prepended?: number; // counts the rows that were added at the top, which must not move a scrolled view
  onSelect: (i: number) => void;
  onOpen?: (i: number) => void;
  onKey?: (e: KeyboardEvent, i: number) => void;
  onView?: (from: number, to: number) => void;
  children: (i: number) => JSX.Element;
}

export function List(p: Props) {
  const id = useId();
  const box = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ top: 0, height: 600 });
  const whole = p.length * p.row;
  const height = Math.min(whole, heightMax);
  // In a list that is too high the scroll bar moves over more rows than there are pixels; the wheel still goes row by row.
  const scale = height > view.height ? (whole - view.height) / (height - view.height) : 1;
  const own = useRef(-1);

  const scrollTo = (top: number) => {
    const el = box.current;
    if (!el) return;
    top = Math.max(0, Math.min(top, whole - el.clientHeight));
    el.scrollTop = top / scale;
    own.current = el.scrollTop;
    setView({ top, height: el.clientHeight });
  };

  useLayoutEffect(() => {
    const el = box.current!;
    const measure = () => setView((v) => (v.height === el.clientHeight ? v : { ...v, height: el.clientHeight }));
    measure();
    const o = new ResizeObserver(measure);
    o.observe(el);
    return () => o.disconnect();
  }, []);

  useEffect(() => {
    const el = box.current!;
    if (scale === 1) return;
    const wheel = (e: WheelEvent) => {
      if (e.ctrlKey || e.deltaY === 0) return;
      e.preventDefault();
      scrollTo(view.top + e.deltaY * (e.deltaMode === 1 ? p.row : 1));
    };
    el.addEventListener("wheel", wheel, { passive: false });
    return () => el.removeEventListener("wheel", wheel);
  });

  // What is open already when the list comes, by its address, is brought into view.
  const known = p.selected >= 0 && p.length > 0;
  useLayoutEffect(() => {
    const el = box.current!;
    if (known && (p.selected + 1) * p.row > el.scrollTop * scale + el.clientHeight) scrollTo((p.selected + 0.5) * p.row - el.clientHeight / 2);
  }, [known]);

  const prepended = useRef(p.prepended ?? 0);
  useLayoutEffect(() => {
    const added = (p.prepended ?? 0) - prepended.current;
    prepended.current += added;
    if (added && view.top > 0) scrollTo(view.top + added * p.row);
  }, [p.prepended]);

  const from = Math.max(0, Math.min(Math.floor(view.top / p.row), p.length - 1));
  const to = Math.min(p.length, Math.ceil((view.top + view.height) / p.row) + 1);
  useEffect(() => p.onView?.(from, to));

  const move = (i: number) => {
    i = Math.max(0, Math.min(i, p.length - 1));
    p.onSelect(i);
    if (i * p.row < view.top) scrollTo(i * p.row);
    else if ((i + 1) * p.row > view.top + view.height) scrollTo((i + 1) * p.row - view.height);
  };
  const perPage = Math.max(1, Math.floor(view.height / p.row) - 1);

  const rows: JSX.Element[] = [];
  for (let i = from; i < to; i++) {
    rows.push(
      <div
        key={i}
        id={`${id}-${i}`}
        role="option"
        aria-selected={i === p.selected}
        aria-setsize={p.length}
        aria-posinset={i + 1}
        class="row"
        style={{ height: `${p.row}px`, top: `${view.top / scale + i * p.row - view.top}px` }}
        onClick={() => {
          p.onSelect(i);
          p.onOpen?.(i);
        }}
      >
        {p.children(i)}
      </div>,
    );
  }
  return (
    <div
      ref={box}
      class="list"
      role="listbox"
      tabIndex={0}
      aria-label={p.label}
      aria-activedescendant={p.selected >= 0 ? `${id}-${p.selected}` : undefined}
      onScroll={() => {
        const el = box.current!;
        if (Math.abs(el.scrollTop - own.current) < 1) return;
        own.current = -1;
        setView({ top: el.scrollTop * scale, height: el.clientHeight });
      }}
      onKeyDown={(e) => {
        const to: Record<string, number> = {
          ArrowDown: p.selected + 1, ArrowUp: p.selected - 1, PageDown: p.selected + perPage, PageUp: p.selected - perPage, Home: 0, End: p.length - 1,
        };
        const i = to[e.key];
        if (i !== undefined && p.length) {
          e.preventDefault();
          move(i);
        } else if (e.key === "Enter" && p.selected >= 0) {
          e.preventDefault();
          p.onOpen?.(p.selected);
        } else {
          p.onKey?.(e, p.selected);
        }
      }}
    >
      <div class="filler" style={{ height: `${height}px` }}>{rows}</div>
    </div>
  );
}
