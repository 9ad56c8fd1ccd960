// Calls to the JSON gateway.  The token lives in sessionStorage, so it ends with the tab and is no cookie.

// Built from its parts, because fetch() rejects a URL that includes a proxy's user name and password.
const BASE = new URL("..", location.origin + location.pathname);
const NEEDS_LOGIN = /invalid auth token|user name is empty|revision of auth store is old/;

/** The latest Overview response and its time, the members' warnings (null without the root role), and a callback for a rejected token. */
export const state = { overview: null, overviewAt: 0, warnings: [], onLoginNeeded() {} };
export const revision = () => Number(state.overview.header.revision);
export const isRetained = (rev) => rev >= Number(state.overview.oldest_revision);
/** Sends a "records" event whose `detail` is a Map of what a write of this page has left in its keys. */
export const ownWrites = new EventTarget();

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
    throw new Error("The member is not reachable.", { cause });
  }
}

// A browser opens six connections to a host.  Reads can wait long for a leader, and must leave one connection each
// for the overview, the warnings and a write.
const READS_MAX = 3;
const NEVER_QUEUED = ["inspect/overview", "inspect/warnings", "kv/txn", "auth/authenticate"];
const queuedReads = new Set();
let runningReads = 0;

async function sendInTurn(path, options) {
  const { signal } = options;
  if (runningReads >= READS_MAX && !signal?.aborted) {
    await new Promise((resolve) => {
      function leaveQueue() {
        queuedReads.delete(leaveQueue);
        signal?.removeEventListener("abort", leaveQueue);
        resolve();
      }
      queuedReads.add(leaveQueue);
      signal?.addEventListener("abort", leaveQueue);
    });
  }
  runningReads += 1;
  try {
    return await send(path, options);
  } finally {
    runningReads -= 1;
    const [next] = queuedReads;
    if (runningReads < READS_MAX) next?.();
  }
}

function parseJSON(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

/** Return the reason in an error's body.  The member sends JSON with a message, or plain text. */
function describeFailure({ status, statusText }, body) {
  if (/^[^<{]+$/.test(body.trim())) return body.trim();
  return parseJSON(body)?.message ?? `A proxy responded with status ${`${status} ${statusText}`.trim()} instead of the member.`;
}

export async function call(path, request = {}, signal) {
  // Authorization and status 401 are left to a proxy's own login.
  const { token } = session.get(), headers = { "Grpc-Metadata-No-Challenge": "true", ...(token && { "Grpc-Metadata-Token": token }) };
  const [response, body] = await (NEVER_QUEUED.includes(path) ? send : sendInTurn)(`v3/${path}`, { method: "POST", headers, body: JSON.stringify(request), signal });
  const result = response.ok && parseJSON(body);
  if (result) return result;
  const message = describeFailure(response, body);
  if (NEEDS_LOGIN.test(message) && token === session.get().token) state.onLoginNeeded();
  const reason = message.replace(/^etcdserver: (mvcc: )?(.)(.*)/, (_, __, first, rest) => `${first.toUpperCase()}${rest}.`);
  throw Object.assign(new Error(reason), { status: response.status });
}

/** Return this member's metrics as a Map from the name, with its labels, to the value.  It is empty if a proxy withholds them. */
export async function metrics(signal) {
  const [response, text] = await send("metrics", { signal });
  if (!response.ok) return new Map();
  return new Map(Array.from(text.matchAll(/^(\w.*) (\S+)$/gm), ([, name, value]) => [name, Number(value)]));
}

/** Return the request fields that select a key or a prefix. */
export function rangeOf(key, isPrefix) {
  if (!isPrefix) return { key: btoa(key) };
  const kept = key.replace(/\xff+$/, "");
  const end = kept && kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1);
  return { key: btoa(key || "\0"), range_end: btoa(end || "\0") };
}

// A member counts and logs each refusal, so a view that refreshes does not repeat the question.
const refusedRanges = new Set();

/** Return whether the user's roles may hide keys of a range.  The inspect routes omit such keys without saying so. */
export async function mayHideKeys(key, isPrefix, signal) {
  const identity = JSON.stringify([session.get().token, key, isPrefix]);
  if (refusedRanges.has(identity)) return true;
  try {
    await call("kv/range", { ...rangeOf(key, isPrefix), count_only: true }, signal);
    return false;
  } catch (error) {
    if (error.status !== 403) throw error;
    refusedRanges.add(identity);
    return true;
  }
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

/** Return the record that a write has made at a revision, if any. */
const recordAfter = ({ key, before, after }, rev) => after && {
  key, value: after.value, lease: after.lease,
  create_revision: before?.create_revision ?? rev, mod_revision: rev, version: String(Number(before?.version ?? 0) + 1),
};

/**
 * Atomically replace each key's record `before` with `after`; either may be absent.
 *
 * Return {revision, found}.  If a key has changed, nothing is written, and `found` is a Map of the current records.
 * An error has `isOutcomeUnknown` unless the request was certainly refused.  `signal` ends the wait, not the write.
 */
export async function compareAndSwap(writes, signal) {
  signal.throwIfAborted();
  const { header, succeeded, responses } = await call("kv/txn", {
    compare: writes.map(({ key, before }) => ({ key, target: "MOD", mod_revision: before?.mod_revision ?? 0 })),
    success: writes.map(({ key, after }) =>
      after ? { request_put: { key, value: after.value, lease: after.lease } } : { request_delete_range: { key } }),
    failure: writes.map(({ key }) => ({ request_range: { key } })),
  }, signal).catch((cause) => {
    // Status 499 is a cancelled call.  A proxy's status from 500 on can follow a request that it has passed on.
    if (cause.status >= 400 && cause.status < 499) throw cause;
    throw Object.assign(new Error((signal.aborted ? signal.reason : cause).message, { cause }), { isOutcomeUnknown: true });
  });
  state.overview.header.revision = header.revision;
  const records = responses.flatMap((response) => response.response_range?.kvs ?? []);
  const found = succeeded ? null : new Map(records.map((record) => [record.key, record]));
  const detail = new Map(writes.map((write) => [write.key, found ? found.get(write.key) : recordAfter(write, header.revision)]));
  ownWrites.dispatchEvent(new CustomEvent("records", { detail }));
  return { revision: Number(header.revision), found };
}
