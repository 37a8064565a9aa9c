// The twin of profiles.py, which describes it. Its parser strips unknown keys, as zod does.

const record = (fields) => (stored) =>
  Object.fromEntries(Object.entries(fields).map(([name, parse]) => [name, parse(stored?.[name])]));
const list = (parse) => (stored) => (stored ?? []).map(parse);
const map = (parse) => (stored) =>
  Object.fromEntries(Object.entries(stored ?? {}).map(([key, it]) => [key, parse(it)]));
const or = (fallback) => (stored) => stored ?? fallback;

const rename = ({ name, ...rest }) => ({ title: name, ...rest });

export function profileRoute(shards, release) {
  const added = (name) => (release > 1 ? { [name]: or(null) } : {});
  const parse = record({
    [release === 3 ? "title" : "name"]: or(""),
    visits: or(0),
    address: record({ city: or(""), ...added("zip") }),
    phones: list(record({ number: or(""), ...added("label") })),
    devices: map(record({ seen: or(0), ...added("system") })),
    ...added("email"),
  });
  const migrate = release === 3 ? rename : undefined;
  const profiles = shards.objects("profile", { initial: () => parse({}), parse, migrate });
  return ({ key, state }) =>
    profiles.open(key, (turn) => {
      if (state) turn.state = parse(state);
      else {
        turn.state.visits++;
        turn.state.address.city += "!";
        turn.state.phones.reverse();
        for (const device of Object.values(turn.state.devices)) device.seen++;
      }
      return JSON.stringify(turn.state);
    });
}
