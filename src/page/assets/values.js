// Shows users' values. They arrive as text and are never parsed, so a number keeps all its digits, and a value that
// was cut short can still be shown.
import { html, useMemo } from './preact-htm.js';
import { size } from './format.js';
import { visible } from './text.js';

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
const BYTES = /^\s*\{\s*"\$leasehold:bytes"\s*:\s*"([A-Za-z\d+/]*)(?:=*"\s*\}\s*)?$/;
const MAX_DEPTH = 20;
// A longer value is folded to one line.
const INLINE_CHARS = 120;
// A longer text gets no colours, and is laid out in pieces as they come into view.
const COLOURED_CHARS = 100000;
const PIECES = /[^]{1,20000}(?:\n|$)|[^]{1,20000}/gu;

export const isCut = ({ hex, start, bytes }) => (hex != null ? hex.length / 2 : new TextEncoder().encode(start).length) < bytes;

function indented(text) {
  let depth = 0;
  const line = (step) => {
    depth += step;
    return `\n${'  '.repeat(Math.max(0, Math.min(MAX_DEPTH, depth)))}`;
  };

  return (text.match(TOKEN) ?? []).map((token) => {
    if (token === '{' || token === '[') return token + line(1);
    if (token === '}' || token === ']') return line(-1) + token;
    if (token === ',') return token + line(0);
    return token === ':' ? ': ' : token;
  }).join('');
}

function coloured(text) {
  const parts = text.split(RegExp(`(${TOKEN.source})`));
  return parts.map((part, at) => {
    if (!/^["\w-]/.test(part) || parts[at + 2] === ':') return part;
    return html`<span class=${part[0] === '"' ? 'served' : 'moving'}>${part}</span>`;
  });
}

// A hex dump with 16 bytes on each line: their offset, their digits, and their ASCII characters.
function dump(hex) {
  const letter = (pair) => (pair >= '20' && pair < '7f' ? String.fromCharCode(parseInt(pair, 16)) : '.');
  const line = (digits, at) => `${(at * 16).toString(16).padStart(6, '0')}  ${digits.replace(/..../g, '$& ').padEnd(40)} ${digits.replace(/../g, letter)}`;
  return (hex.match(/.{1,32}/g) ?? []).map(line).join('\n');
}

// The hexadecimal digits of a binary value. For any other value, it returns undefined.
function hexOf({ hex, start }) {
  const base64 = start?.match(BYTES)?.[1];
  if (base64 == null) return hex;
  const bytes = atob(base64.length % 4 === 1 ? base64.slice(0, -1) : base64);
  return Array.from(bytes, (it) => it.charCodeAt(0).toString(16).padStart(2, '0')).join('');
}

export function Block({ value }) {
  return useMemo(() => {
    const hex = hexOf(value);
    const text = hex != null ? dump(hex) : visible(indented(value.start));
    const content = text.length > COLOURED_CHARS ? text.match(PIECES).map((it) => html`<div>${it}</div>`) : hex != null ? text : coloured(text);
    return html`<pre tabindex="0" class=${hex != null ? 'bytes' : ''}>${content}${isCut(value) && ' …'}</pre>`;
  }, [value.start, value.hex]);
}

export function Inline({ value }) {
  const hex = hexOf(value);
  if (hex == null && value.start.length <= INLINE_CHARS) return html`<span class="value">${coloured(visible(value.start))}</span>`;
  const first = hex != null ? `binary ${hex.slice(0, 16)}${hex.length > 16 ? '…' : ''}` : `${visible(value.start.slice(0, 40))}…`;
  const length = isCut(value) ? `the start of ${size(value.bytes)}` : size(hex != null ? hex.length / 2 : value.bytes);
  return html`<details><summary><span class="value">${first}</span> <span class="faint">${length}</span></summary><${Block} value=${value} /></details>`;
}
