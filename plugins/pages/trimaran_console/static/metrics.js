// Metrics: reads this member's /metrics, and computes changes between two readings.

import { ApiError, silence } from "./api.js";
import { send } from "./contact.js";
import { Unavailable, report } from "./diagnostics.js";

const LINE = /^(\w+)(?:\{(.*)\})? (\S+)$/;

/** {name: [{labels, value}]}; labels as in the text. Rejects with ApiError. */
export async function readMetrics(signal) {
  try {
    const response = await send("/metrics", { signal });
    if (!response.ok) throw new ApiError(0, `HTTP ${response.status} for /metrics`);
    return parsed(await response.text());
  } catch (error) {
    throw error instanceof TypeError ? silence() : error;
  }
}

/** The readings that the member has kept, as {age_ms, metrics}, oldest first; none if it does not offer them. */
export async function earlierMetrics(signal) {
  try {
    return (await report("Trends", signal)).map(({ age_s, text }) => ({ age_ms: age_s * 1000, metrics: parsed(text) }));
  } catch (error) {
    if (error instanceof Unavailable) return [];
    throw error;
  }
}

function parsed(text) {
  const found = {};
  for (const line of text.split("\n")) {
    const [, name, labels = "", value] = line.match(LINE) ?? [];
    if (name) (found[name] ??= []).push({ labels, value: Number(value) });
  }
  return found;
}

/** The sum over all labels that match `wanted`. */
export function total(metrics, name, wanted = /(?:)/) {
  return (metrics[name] ?? []).reduce((sum, each) => sum + (wanted.test(each.labels) ? each.value : 0), 0);
}

/** The value below which `part` of the observations with the `wanted` labels between two readings were; null if there were none. */
export function quantile(before, after, name, part, wanted = /(?:)/) {
  const buckets = new Map();
  for (const [metrics, sign] of [[after, 1], [before, -1]]) {
    for (const { labels, value } of metrics[`${name}_bucket`] ?? []) {
      if (!wanted.test(labels)) continue;
      const bound = Number(labels.match(/le="([^"]+)"/)[1].replace("+Inf", "Infinity"));
      buckets.set(bound, (buckets.get(bound) ?? 0) + sign * value);
    }
  }
  // Earlier readings have the count instead of the last bucket.
  buckets.set(Infinity, total(after, `${name}_count`, wanted) - total(before, `${name}_count`, wanted));
  const bounds = [...buckets].sort(([one], [other]) => one - other);
  const all = bounds.at(-1)?.[1] ?? 0;
  if (all <= 0) return null;
  const at = bounds.findIndex(([, count]) => count >= part * all);
  const [high, upTo] = bounds[at];
  const [low, below] = at ? bounds[at - 1] : [0, 0];
  return high === Infinity ? low : low + ((high - low) * (part * all - below)) / (upTo - below);
}
