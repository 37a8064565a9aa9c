/** Compares a stored state with the same state after it was decoded and encoded again. */

/** Whether two texts are the same JSON in any order. A set is stored as a list, whose order may differ by process. */
export function hasSameContent(one: string, other: string): boolean {
  return one === other || sortedText(JSON.parse(one)) === sortedText(JSON.parse(other));
}

function sortedText(value: unknown): string {
  if (typeof value !== "object" || value === null) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${value.map(sortedText).sort()}]`;
  const fields = Object.entries(value).map(([name, part]) => `${JSON.stringify(name)}:${sortedText(part)}`);
  return `{${fields.sort()}}`;
}

/** The path of each field that is not null, such as `.phones[].label`. */
export function fieldPaths(text: string): Set<string> {
  return new Set(paths(JSON.parse(text), ""));
}

function* paths(value: unknown, path: string): Generator<string> {
  if (Array.isArray(value)) {
    for (const item of value) yield* paths(item, `${path}[]`);
  } else if (typeof value === "object" && value !== null) {
    for (const [name, part] of Object.entries(value)) {
      if (part === null) continue;
      yield `${path}.${name}`;
      yield* paths(part, `${path}.${name}`);
    }
  }
}
