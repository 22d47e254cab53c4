/** One figure of all members over time, drawn by uPlot. */

import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { moment } from "../../model/units";
import { t } from "../../strings";
import type { Observed, Point } from "./samples";

/** They are distinct on both backgrounds. */
const COLOURS = ["#2f7bd9", "#d9822b", "#2e9e6b", "#b45cd1", "#d14d6a", "#1fa0b0", "#8a8f3c"];
const HEIGHT = 150;
const SHORTEST_S = 60;

export function Chart({
  title,
  index,
  members,
  points,
}: {
  title: string;
  index: number;
  members: Observed[];
  points: Point[];
}) {
  const host = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const data: uPlot.AlignedData = [
    points.map(({ timeS }) => timeS),
    ...members.map(({ ID }) => points.map(({ values }) => values.get(ID)?.[index] ?? null)),
  ];

  useLayoutEffect(() => {
    const element = host.current as HTMLElement;
    const grid = { stroke: "#8883", width: 1 };
    const axis = { stroke: () => getComputedStyle(element).color, grid, ticks: grid };
    const clock = (timeS: number | null) => (timeS ? moment(timeS * 1000).slice(11) : "–");
    const lines = members.map(({ name }, number) => ({
      label: name,
      stroke: COLOURS[number % COLOURS.length],
      width: 1.5,
      points: { size: 3 },
      value: (_: uPlot, value: number | null) => value?.toFixed(1) ?? "–",
    }));
    const options: uPlot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      series: [{ label: t("Time"), value: (_, timeS) => clock(timeS) }, ...lines],
      axes: [{ ...axis, size: 30, space: 80, values: (_, times) => times.map(clock) }, axis],
      scales: {
        x: { range: (_, first, last) => [Math.min(first, last - SHORTEST_S), last] },
        y: { range: (_, __, most) => [0, most * 1.1 || 1] },
      },
      cursor: { drag: { x: false }, y: false },
    };
    const own = (plot.current = new uPlot(options, data, element));
    const resizes = new ResizeObserver(() => own.setSize({ width: element.clientWidth, height: HEIGHT }));
    resizes.observe(element);
    return () => (resizes.disconnect(), own.destroy());
  }, [title, members.map(({ ID, name }) => `${ID}${name}`).join()]);

  useLayoutEffect(() => {
    plot.current?.setData(data);
    if (plot.current?.cursor.idx == null) plot.current?.setLegend({ idx: points.length - 1 });
  }, [points]);

  return (
    <figure class="card">
      <figcaption>{title}</figcaption>
      <div class="quiet" ref={host} />
    </figure>
  );
}
