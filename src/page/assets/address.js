// Each view's address is in the fragment, which no server or proxy sees.
import { login } from './manager.js';

export const showsObjects = (hash) => new URLSearchParams(hash).has('objects');

export function objectsAt(fields = {}) {
  const query = String(new URLSearchParams(Object.entries(fields).filter(([, value]) => value)));
  return `#objects${query && '&'}${query}`;
}

// The fragment. A link's secret is taken out of it, so that an address can be passed on.
export function readHash() {
  const [, rest, secret] = location.hash.match(/^#(?:(.*)&)?login=(\w+)$/) ?? [];
  if (secret) {
    localStorage.setItem('login', secret);
    history.replaceState(null, '', `#${rest ?? ''}`);
    if (login.refused) location.reload();
  }
  return location.hash.slice(1);
}
