// Small live charts; loaded with the first of them.
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

export interface Line {
  name: string;
  values: (number | null)[];
}

const colours = ["--line1", "--line2", "--line3", "--line4", "--line5"];

export interface Chart {
  draw(times: number[], lines: Line[]): void;
  destroy(): void;
}

export function openChart(host: HTMLElement, unit: string): Chart {
  let plot: uPlot | null = null;
  let names = "";
  // Colours are read at each drawing, so that they follow a change between light and dark.
  const css = (name: string) => () => getComputedStyle(host).getPropertyValue(name).trim();
  const number = (v: number | null) => (v === null || v === undefined ? "–" : v === 0 ? "0" + unit : (v >= 100 ? Math.round(v).toLocaleString("en") : v.toPrecision(2).replace(/\.0$/, "")) + unit);
  const make = (times: number[], lines: Line[]) => {
    const axis = { stroke: css("--quiet"), grid: { stroke: css("--line"), width: 1 }, ticks: { show: false }, font: "11px system-ui, sans-serif" };
    return new uPlot(
      {
        width: host.clientWidth,
        height: 150,
        cursor: { drag: { x: false, y: false }, points: { size: 5 } },
        legend: { live: true },
        scales: { y: { range: (_u, _min, max) => [0, Math.max(max * 1.1, 1)] } },
        axes: [{ ...axis, size: 28, space: 90, values: (_u, all) => all.map((t) => new Date(t * 1000).toLocaleTimeString("en-GB")) }, { ...axis, size: 54, space: 34, values: (_u, all) => all.map(number) }],
        series: [
          { label: "", value: () => "" },
          ...lines.map((l, i) => ({ label: l.name, stroke: css(colours[i % colours.length]!), width: 1.75, value: (_u: uPlot, v: number | null) => number(v), points: { show: false }, spanGaps: true })),
        ],
      },
      [times, ...lines.map((l) => l.values)],
      host,
    );
  };
  const resize = new ResizeObserver(() => plot?.setSize({ width: host.clientWidth, height: 150 }));
  resize.observe(host);
  return {
    draw(times, lines) {
      const now = lines.map((l) => l.name).join();
      if (plot && now === names) {
        plot.setData([times, ...lines.map((l) => l.values)]);
      } else {
        plot?.destroy();
        names = now;
        plot = make(times, lines);
      }
      // Without a mouse over the chart its legend tells the latest.
      const drawn = plot;
      setTimeout(() => plot === drawn && (drawn.cursor.left ?? -1) < 0 && drawn.setLegend({ idx: times.length - 1 }));
    },
    destroy() {
      resize.disconnect();
      plot?.destroy();
    },
  };
}
