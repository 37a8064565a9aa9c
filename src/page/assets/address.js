// Reads and writes the addresses of the page's views. They are in the URL's fragment, which no server or proxy sees.
import { login } from './manager.js';

export const showsObjects = (hash) => new URLSearchParams(hash).has('objects');

export function objectsAt(fields = {}) {
  const query = String(new URLSearchParams(Object.entries(fields).filter(([, value]) => value)));
  return `#objects${query && '&'}${query}`;
}

// Returns the fragment. If it has a link's secret, that is stored and removed, so that the address is safe to share.
export function readHash() {
  const [, rest, secret] = location.hash.match(/^#(?:(.*)&)?login=(\w+)$/) ?? [];
  if (secret) {
    localStorage.setItem('login', secret);
    history.replaceState(null, '', `#${rest ?? ''}`);
    if (login.refused) location.reload();
  }
  return location.hash.slice(1);
}
