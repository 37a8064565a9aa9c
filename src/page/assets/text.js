// Shows users' text so that it cannot deceive, and reads it back from a box.
//
// Characters that are invisible, or that reorder text, become escapes. But many scripts and emoji are written with such
// characters, so those stay where they shape the text beside them. model/src/text.rs has the same rule for commands.

const INDIC = String.raw`[\u0900-\u0dff\u1000-\u109f\u1780-\u17ff]`;
const MONGOLIAN = String.raw`[\u1820-\u18af]`;
const CURSIVE = String.raw`(?:[\u0620-\u08ff\ufb50-\ufdff\ufe70-\ufefc]|${MONGOLIAN})`;
const IDEOGRAPH = String.raw`[\u3400-\u9fff\uf900-\ufaff\u{20000}-\u{3ffff}]`;
const EMOJI = String.raw`[©®‼⁉™ℹ⤴⤵〰〽㊗㊙\u2190-\u27bf\u2b00-\u2bff\u{1f000}-\u{1faff}]`;

const tags = (word) => String.fromCodePoint(...Array.from(word, (letter) => 0xe0000 + letter.charCodeAt(0)));

const ORDINARY = [
  // Line breaks, tabs, and the signs that Arabic writes around numbers.
  String.raw`[\n\t\u0600-\u0605\u06dd]`,
  // Joiners.
  String.raw`(?<=${EMOJI}|\ufe0f)\u200d(?=${EMOJI})`,
  String.raw`(?<=${INDIC})(?:\u200c|\u200d(?!${EMOJI}))`,
  String.raw`(?<=${CURSIVE})[\u200c\u200d](?=${CURSIVE})`,
  // Variation selectors.
  String.raw`(?<=${EMOJI})[\ufe0e\ufe0f]|[\ufe0e\ufe0f](?=\u20e3)`,
  String.raw`(?<=${MONGOLIAN})[\u180b-\u180f]`,
  String.raw`(?<=${IDEOGRAPH})[\ufe00-\ufe0d\u{e0100}-\u{e01ef}]`,
  // The tags of the flags of England, Scotland and Wales. Any other use of tags could hide a whole text.
  String.raw`(?<=🏴)(?:${['gbeng', 'gbsct', 'gbwls'].map(tags).join('|')})\u{e007f}`,
].join('|');
const INVISIBLE = String.raw`[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]`;
const CANDIDATES = RegExp(`(?=${INVISIBLE})(?:(${ORDINARY})|[^])`, 'gu');

// The page writes `\u202e`, and commands write `\u{202e}`.
const ESCAPES = /\\u(?:([\da-f]{4})|\{([\da-f]{1,5})\})/g;
const MAY_BE_ESCAPED = /[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\\]/u;

const escaped = (text) => text.split('').map((it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, '0')}`).join('');

// Escapes what can deceive in a value, an error or any other text.
export const visible = (text) => text.replace(CANDIDATES, (found, ordinary) => ordinary ?? escaped(found));

// The key that is meant by what was typed or pasted into a box.
export function typedKey(text) {
  return text.replace(ESCAPES, (found, four, braced) => {
    const letter = String.fromCodePoint(parseInt(four ?? braced, 16));
    return MAY_BE_ESCAPED.test(letter) ? letter : found;
  });
}

// A key on one line, such that `typedKey` gives it back. So a key that spells an escape has its backslash escaped.
export function shownKey(key) {
  const literal = key.replace(ESCAPES, (found) => (typedKey(found) === found ? found : escaped('\\') + found.slice(1)));
  return visible(literal).replace(/[\n\t]/g, escaped);
}

export const objectName = ({ kind, key }) => `${kind}/${shownKey(key)}`;
