// Calls to the server, and the manager's event stream (src/page/parts.rs).
import { useEffect, useLayoutEffect, useRef, useState } from './preact-htm.js';

// The version of the parts' format that this script reads. It must equal `FORMAT` in src/page/parts.rs.
export const FORMAT = 2;
const SILENCE_MS = 5000;
const RETRY_MS = 1000;
const { mode } = document.body.dataset;
// Whether `shard-manager page` or `dev` serves this page. Both time out their own queries, so the page waits longer.
export const IS_LOCAL = mode !== 'manager';
const CALL_MS = IS_LOCAL ? 120000 : 10000;

export const mayChange = (head) => (IS_LOCAL ? mode !== 'read-only' : head.changes);
// Fires `refused` when the local page refuses the secret from its link.
export const login = new EventTarget();

async function request(path, token, options) {
  // The page cannot tell a join token from an admin token, so it sends it as both. `Authorization` is left to proxies.
  const headers = token ? { 'leasehold-admin-token': token, 'leasehold-join-token': token } : {};
  if (IS_LOCAL) headers['leasehold-login'] = localStorage.getItem('login') ?? '';
  const response = await fetch(path, { headers, ...options });
  if (response.ok) return response;

  const problem = await response.json().catch(() => ({ detail: `HTTP ${response.status}` }));
  // A proxy's own 401 has no `reason`, and a token would not help with it.
  const needsToken = response.headers.get('www-authenticate') === 'Bearer' && Boolean(problem.reason);
  if (IS_LOCAL && response.status === 401 && !needsToken) {
    login.refused = true;
    login.dispatchEvent(new Event('refused'));
  }
  throw Object.assign(new Error(problem.detail ?? `HTTP ${response.status}`), { status: response.status, needsToken });
}

export async function call(path, query, token, { method, signal } = {}) {
  const options = { method, signal: AbortSignal.any([AbortSignal.timeout(CALL_MS), signal].filter(Boolean)) };
  return (await request(`${path}?${new URLSearchParams(query)}`, token, options)).json();
}

export const post = (path, query, token) => call(path, query, token, { method: 'POST' }).catch((why) => {
  throw why.status ? why : new Error('No answer: the change may or may not have been made.');
});

// Reads events until the stream ends, as it does when the leader changes. EventSource would not send the token.
async function readEvents(token, signal, receive) {
  const silence = new AbortController();
  const watch = () => setTimeout(() => silence.abort(), SILENCE_MS);
  let timer = watch();
  let rest = '';
  let heard = false;
  const response = await request('v1/events', token, { signal: AbortSignal.any([signal, silence.signal]) });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const standby = response.headers.get('leasehold-standby');

  for (;;) {
    const { done, value } = await reader.read();
    clearTimeout(timer);
    if (done && heard) return;
    if (done) throw new Error('the stream ended');
    timer = watch();

    // A read may end within an event. That rest is kept for the next read.
    const events = (rest + value).split('\n\n');
    rest = events.pop();
    const parts = events.map((event) => event.match(/^event: (\w+)\ndata: (.*)$/s));
    heard ||= parts.length > 0;
    if (parts.length) receive({ standby, ...Object.fromEntries(parts.map(([, name, data]) => [name, JSON.parse(data)])) });
  }
}

export function useEvent(target, name, read) {
  const [value, setValue] = useState(read);
  useLayoutEffect(() => {
    const update = () => setValue(read());
    target.addEventListener(name, update);
    return () => target.removeEventListener(name, update);
  }, []);
  return value;
}

// Follows the event stream. Returns the newest value of each part, `standby` if a standby passes the stream on, and
// `error` while there is no stream. A hidden tab closes its stream.
export function useCluster(token) {
  const [parts, setParts] = useState({});
  const hidden = useEvent(document, 'visibilitychange', () => document.hidden);
  useLayoutEffect(() => {
    const stop = new AbortController();
    const merge = (news) => setParts((known) => ({ ...known, error: null, ...news }));

    const connect = async () => {
      const next = performance.now() + RETRY_MS;
      const error = await readEvents(token, stop.signal, merge).catch((why) => why);
      if (stop.signal.aborted) return;
      if (error) merge({ error });
      if (error?.status !== 401 && !error?.needsToken) setTimeout(connect, next - performance.now());
    };

    if (hidden) merge({ error: { paused: true } });
    else connect();
    return () => stop.abort();
  }, [token, hidden]);
  return parts;
}

// Returns the answer to a GET, or `{ error }`. It asks again when `version` changes, unless a call is under way.
export function useAnswer(path, query, token, version) {
  const [answer, setAnswer] = useState({});
  const busy = useRef(false);
  useEffect(() => {
    if (busy.current) return;
    busy.current = true;
    call(path, query, token).catch((error) => ({ error })).then((news) => {
      busy.current = false;
      setAnswer(news);
    });
  }, [version]);
  return answer;
}
