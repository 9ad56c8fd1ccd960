// Calls to the JSON gateway.  The token lives in sessionStorage, so it ends with the tab and is no cookie.

const NEEDS_LOGIN = /invalid auth token|user name is empty|revision of auth store is old/;

/** The latest Overview response, and a callback for a rejected token.  The application sets both. */
export const state = { overview: null, onLoginNeeded() {} };
export const revision = () => Number(state.overview.header.revision);

async function send(path, options) {
  try {
    const response = await fetch(`../${path}`, { cache: "no-store", ...options });
    return [response, await response.text()];
  } catch (cause) {
    throw Object.assign(new Error("The member is not reachable.", { cause }), { isTransient: true });
  }
}

export async function call(path, request = {}, signal) {
  const token = sessionStorage.getItem("token");
  const headers = token ? { Authorization: token } : {};
  const [response, body] = await send(`v3/${path}`, { method: "POST", headers, body: JSON.stringify(request), signal });
  if (response.ok) return JSON.parse(body);
  const message = body.startsWith("{") ? JSON.parse(body).message : body || `HTTP status ${response.status}`;
  if (NEEDS_LOGIN.test(message) && token === sessionStorage.getItem("token")) state.onLoginNeeded();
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

/** Atomically replace each key's record `before` with `after`; either may be absent.  False on a conflict. */
export async function compareAndSwap(writes) {
  const response = await call("kv/txn", {
    compare: writes.map(({ key, before }) => ({ key, target: "MOD", mod_revision: before?.mod_revision ?? 0 })),
    success: writes.map(({ key, after }) =>
      after ? { request_put: { key, value: after.value, lease: after.lease } } : { request_delete_range: { key } }),
  });
  state.overview.header.revision = response.header.revision;
  return Boolean(response.succeeded);
}
