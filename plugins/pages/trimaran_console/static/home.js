// Home: the prefix that views open on, for a user who may not read all keys.

import { PERMISSION_DENIED, call } from "./api.js";
import { equal, fromBase64, prefixEnd, toBase64 } from "./bytes.js";
import { bounds } from "./listing.js";

const ALL = new Uint8Array();

/** The first of the user's prefixes that it may read; empty if it may read all keys, or none is known. */
export async function homePrefix(user) {
  if (!await isDenied(ALL)) return ALL;
  for (const prefix of await candidates(user)) {
    if (!await isDenied(prefix)) return prefix;
  }
  return ALL;
}

/** The view reports any other error. */
function isDenied(prefix) {
  const [key, range_end] = bounds(prefix).map(toBase64);
  return call("kv/range", { key, range_end, limit: 1, keys_only: true, serializable: true })
    .then(() => false, (error) => error.code === PERMISSION_DENIED);
}

/** The prefixes of the stored roles, and that of `cluster add-user`. No call lists the rules of a policy file. */
async function candidates(user) {
  const { roles = [] } = await optional(call("auth/user/get", { name: user }));
  const details = await Promise.all(roles.map((role) => optional(call("auth/role/get", { role }))));
  const ranges = details.flatMap(({ perm = [] }) => perm).map(({ key, range_end }) => [key, range_end].map(fromBase64));
  const prefixes = ranges.filter(([key, end]) => equal(end, prefixEnd(key))).map(([key]) => key);
  return [...prefixes, new TextEncoder().encode(`${user}/`)];
}

/** The name in the browser's certificate, or that of `trimaran console --user`. */
export async function callerName() {
  const { fields } = await optional(call("services/trimaran.Authorization/CanI", { fields: { verb: { string_value: "call" } } }));
  return fields?.user?.string_value ?? "";
}

/** The user may not be stored, or the member may lack the service. */
function optional(request) {
  return request.catch((error) => {
    if (error.isOutage || error.needsLogin) throw error;
    return {};
  });
}
