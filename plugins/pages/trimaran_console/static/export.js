// Export: downloads keys with their values as one JSON file, in the format of a Range response.

import { download } from "./dom.js";
import { refusal } from "./problem.js";
import { matcher, scan } from "./search.js";

/** The file is built in the browser's memory. */
const LIMIT_MIB = 256;

/** Download the keys under `prefix` that match `query`, at one revision. Resolves to their number. */
export async function exportKeys(prefix, revision, query, signal) {
  const matches = matcher(query);
  const lines = [];
  let length = 0;
  let read = revision;
  for await (const batch of scan(prefix, null, revision, true, signal)) {
    read = batch.revision;
    for (const kv of batch.kvs.filter(matches)) {
      lines.push(`${lines.length ? "," : ""}\n${JSON.stringify(kv)}`);
      length += lines.at(-1).length;
    }
    if (length > LIMIT_MIB * 2 ** 20) {
      throw refusal(`the file would exceed ${LIMIT_MIB} MiB`, "Choose a longer prefix, or use `trimaran snapshot save`.");
    }
  }
  const head = `{"header":{"revision":"${read}"},"count":"${lines.length}","kvs":[`;
  download(`keys-revision-${read}.json`, [head, ...lines, "\n]}\n"], "application/json");
  return lines.length;
}
