/** Finds the integers in JSON text that are too long for a `number`, so that `JSON.parse` does not round them. */

/** Replaces each integer of 16 or more digits, outside strings, with what `replace` returns for it. */
export function replaceLongIntegers(json: string, replace: (digits: string) => string): string {
  if (!/(?<![.\d])\d{16}/.test(json)) return json;

  const tokens = /"|-?\d[\d.eE+-]*/g;
  let replaced = "";
  let end = 0;
  for (let token = tokens.exec(json); token; token = tokens.exec(json)) {
    if (token[0] === '"') tokens.lastIndex = afterString(json, tokens.lastIndex);
    else if (/^-?\d{16,}$/.test(token[0])) {
      replaced += json.slice(end, token.index) + replace(token[0]);
      end = tokens.lastIndex;
    }
  }
  return replaced + json.slice(end);
}

/**
 * The index after the closing quote of the string whose content begins at `start`.
 *
 * It is a loop, because a regular expression would overflow its stack on a string with millions of escapes.
 */
function afterString(json: string, start: number): number {
  let at = start;
  while (at < json.length && json[at] !== '"') at += json[at] === "\\" ? 2 : 1;
  return at + 1;
}
