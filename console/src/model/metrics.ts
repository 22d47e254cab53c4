/** Figures from the page /metrics of a member (docs/reference/metrics.md). */

/** By name; the sum over all labels, except that buckets of histograms are kept apart by their bound. */
export interface Sample {
  timeS: number;
  sums: Map<string, number>;
  buckets: Map<string, Map<number, number>>;
  /** Until the first certificate expires; undefined without TLS. */
  certificateDays?: number;
}

const LINE = /^([a-z_][\w:]*)(?:\{(.*)\})? (\S+)$/gm;

/** Keeps only the metrics whose names are in `wanted`. */
export function parseSample(page: string, wanted: string[], timeS: number): Sample {
  const sample: Sample = { timeS, sums: new Map(), buckets: new Map() };
  for (const [, fullName = "", labels = "", text] of page.matchAll(LINE)) {
    const value = Number(text);
    const name = fullName.replace(/_bucket$/, "");
    if (name === "etcdpy_tls_certificate_days_left") {
      sample.certificateDays = Math.min(sample.certificateDays ?? Infinity, value);
    } else if (wanted.includes(fullName)) {
      sample.sums.set(name, (sample.sums.get(name) ?? 0) + value);
    } else if (wanted.includes(name)) {
      const bound = Number(/\ble="([^"]*)"/.exec(labels)?.[1]?.replace("+Inf", "Infinity"));
      const counts = sample.buckets.get(name) ?? new Map<number, number>();
      sample.buckets.set(name, counts.set(bound, (counts.get(bound) ?? 0) + value));
    }
  }
  return sample;
}

/** Each value by its name with labels, which are sorted and not escaped: name{a="1",b="2"}. */
export function seriesOf(page: string): Record<string, number> {
  const plain = (label: string) => label.replace(/\\(.)/g, (_, sign) => (sign === "n" ? "\n" : sign));
  const found = [...page.matchAll(LINE)].map(([, name, labels = "", value]) => {
    const each = (labels.match(/\w+="(?:[^"\\]|\\.)*"/g) ?? []).map(plain).sort();
    return [each.length ? `${name}{${each.join(",")}}` : name, Number(value)];
  });
  return Object.fromEntries(found);
}

/** Per second. Null if the counter has fallen, because the member was restarted. */
export function rate(before: Sample, now: Sample, name: string): number | null {
  const increase = (now.sums.get(name) ?? 0) - (before.sums.get(name) ?? 0);
  return increase < 0 ? null : increase / (now.timeS - before.timeS);
}

/** Of the observations between two samples, interpolated as by Prometheus. Null if there were none. */
export function quantile(before: Sample, now: Sample, name: string, share: number): number | null {
  const buckets = [...(now.buckets.get(name) ?? [])]
    .map(([bound, count]) => ({ bound, count: count - (before.buckets.get(name)?.get(bound) ?? 0) }))
    .sort((one, other) => one.bound - other.bound);
  const rank = share * (buckets.at(-1)?.count ?? 0);
  if (rank <= 0 || buckets.some(({ count }) => count < 0)) return null;
  let lower = { bound: 0, count: 0 };
  for (const upper of buckets) {
    if (upper.count >= rank && upper.bound < Infinity) {
      return lower.bound + ((upper.bound - lower.bound) * (rank - lower.count)) / (upper.count - lower.count);
    }
    if (upper.bound < Infinity) lower = upper;
  }
  return lower.bound;
}
