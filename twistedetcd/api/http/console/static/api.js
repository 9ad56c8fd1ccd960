// Calls to the JSON gateway.  The token lives in sessionStorage, so it ends with the tab and is no cookie.

// Built from its parts, because fetch() rejects a URL that includes a proxy's user name and password.
const BASE = new URL("..", location.origin + location.pathname);
const NEEDS_LOGIN = /invalid auth token|user name is empty|revision of auth store is old/;

/** The latest Overview response, the members' warnings (null without the root role), and a callback for a rejected token. */
export const state = { overview: null, warnings: [], onLoginNeeded() {} };
export const revision = () => Number(state.overview.header.revision);

/** The login, stored by path: a proxy can serve several clusters from one origin. */
export const session = {
  get: () => JSON.parse(sessionStorage.getItem(BASE.pathname)) ?? {},
  set: (login) => sessionStorage.setItem(BASE.pathname, JSON.stringify(login)),
};

async function send(path, options) {
  try {
    const response = await fetch(BASE + path, { cache: "no-store", ...options });
    return [response, await response.text()];
  } catch (cause) {
    throw Object.assign(new Error("The member is not reachable.", { cause }), { isTransient: true });
  }
}

export async function call(path, request = {}, signal) {
  // Authorization and status 401 are left to a proxy's own login.
  const { token } = session.get(), headers = { "Grpc-Metadata-No-Challenge": "true", ...(token && { "Grpc-Metadata-Token": token }) };
  const [response, body] = await send(`v3/${path}`, { method: "POST", headers, body: JSON.stringify(request), signal });
  if (response.ok) return JSON.parse(body);
  const message = body.startsWith("{") ? JSON.parse(body).message : body || `HTTP status ${response.status}`;
  if (NEEDS_LOGIN.test(message) && token === session.get().token) state.onLoginNeeded();
  const reason = message.replace(/^etcdserver: (mvcc: )?(.)(.*)/, (_, __, first, rest) => `${first.toUpperCase()}${rest}.`);
  const { status } = response;
  throw Object.assign(new Error(reason), { status, isTransient: status === 429 || status > 501 });
}

/** Return this member's metrics as a Map from the name, with its labels, to the value. */
export async function metrics(signal) {
  const [, text] = await send("metrics", { signal });
  return new Map(Array.from(text.matchAll(/^(\w.*) (\S+)$/gm), ([, name, value]) => [name, Number(value)]));
}

/** Return the request fields that select a key or a prefix. */
export function rangeOf(key, isPrefix) {
  if (!isPrefix) return { key: btoa(key) };
  const kept = key.replace(/\xff+$/, "");
  const end = kept && kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1);
  return { key: btoa(key || "\0"), range_end: btoa(end || "\0") };
}

/** Yield the pages of a range request, all at one revision: the request's, or else the current one. */
export async function* pages(request, signal) {
  for (let { key, revision } = request, limit = 32; ; ) {
    const { kvs = [], more, count = 0, header } = await call("kv/range", { ...request, key, revision, limit }, signal);
    revision ||= header.revision;
    yield { kvs, remaining: Number(count), revision };
    if (!more) return;
    key = btoa(`${atob(kvs.at(-1).key)}\0`);
    const bytes = kvs.reduce((sum, record) => sum + record.key.length + (record.value?.length ?? 0), 0);
    limit = Math.min(5000, Math.ceil((4e6 * kvs.length) / bytes));
  }
}

/** Atomically replace each key's record `before` with `after`; either may be absent.  Return the revision, or 0 on a conflict. */
export async function compareAndSwap(writes) {
  const response = await call("kv/txn", {
    compare: writes.map(({ key, before }) => ({ key, target: "MOD", mod_revision: before?.mod_revision ?? 0 })),
    success: writes.map(({ key, after }) =>
      after ? { request_put: { key, value: after.value, lease: after.lease } } : { request_delete_range: { key } }),
  });
  state.overview.header.revision = response.header.revision;
  return response.succeeded ? Number(response.header.revision) : 0;
}
