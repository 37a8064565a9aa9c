/** What the compiler accepts and refuses of tables. Nothing here runs: the build fails if a line is wrong. */

import { Kind, type RowOf, Table, type Turn } from "leasehold";

interface Person {
  email: string;
  team: string | null;
}

interface Work {
  issue: string;
  spentMinutes: number;
}

/** What Drizzle infers as `typeof members.$inferInsert`. `teamId` may be null, and `createdAt` has a default. */
type NewMember = {
  personId: string;
  email: string;
  teamId?: string | null | undefined;
  createdAt?: Date | undefined;
};

const WORK = { issue: true, spentMinutes: "spent_minutes" } as const;

export function columnsMatchTheRowInBothDirections(): void {
  new Table<Work>("worklog", { columns: { issue: true, spentMinutes: "spent_minutes" } });
  // @ts-expect-error: `spentMinutes` has no column.
  new Table<Work>("worklog", { columns: { issue: true } });
  // @ts-expect-error: `customer` is no field.
  new Table<Work>("worklog", { columns: { issue: true, spentMinutes: true, customer: true } });
  // @ts-expect-error: Only a field that may be `undefined` is optional.
  new Table<Work>("worklog", { columns: { ...WORK, issue: { optional: true } } });
  // @ts-expect-error: An optional field needs a column too.
  new Table<Work & { note?: string }>("worklog", { columns: WORK });
  // @ts-expect-error: The declaration must agree that a missing `note` becomes NULL.
  new Table<Work & { note?: string }>("worklog", { columns: { ...WORK, note: true } });
  new Table<Work & { note?: string }>("worklog", { columns: { ...WORK, note: { optional: true } } });
  new Table<{ payload: unknown }>("events", { columns: { payload: true } });
}

export function anInsertedRowHasItsTablesType(turn: Turn<Person>): void {
  const worklog = new Table<Work>("worklog", { columns: WORK });
  const work: RowOf<typeof worklog> = { issue: "a", spentMinutes: 5 };
  new Kind("issue", { initial: () => 0, inserts: [worklog] });
  turn.insert(worklog, work);
  // @ts-expect-error: A field is missing.
  turn.insert(worklog, { issue: "a" });
  // @ts-expect-error: A field has another type.
  turn.insert(worklog, { issue: "a", spentMinutes: "5" });
  // @ts-expect-error: A field is unknown.
  turn.insert(worklog, { issue: "a", spentMinutes: 5, customer: "c" });
  // @ts-expect-error: A name is no table.
  turn.insert({ name: "worklog" }, work);
}

export function aDerivedRowIsInferredFromItsFunction(people: Kind<Person>): void {
  const columns = { email: true } as const;
  people.table("members", { key: "person", columns: { email: true } }, (_, { email }) => ({ email }));
  people.table("members", { key: "person", columns }, (_, { email }) => (email ? { email } : null));
  people.table("members", { key: "person", columns }, (_, { email }) => [{ email }]);
  people.table("worklog", { key: "issue", columns: WORK }, (issue): Work[] => [{ issue, spentMinutes: 1 }]);
  // @ts-expect-error: `team` has no column.
  people.table("members", { key: "person", columns: { email: true } }, (_, { email, team }) => ({ email, team }));
  // @ts-expect-error: `team` is no field.
  people.table("members", { key: "person", columns: { email: true, team: true } }, (_, { email }) => ({ email }));
  // @ts-expect-error: The state has no such field.
  people.table("members", { key: "person", columns }, (_, person) => ({ email: person.mail }));
  // @ts-expect-error: The function is async.
  people.table("members", { key: "person", columns }, async (_, { email }) => ({ email }));
  // @ts-expect-error: No row is `null`.
  people.table("members", { key: "person", columns }, (_, { email }) => (email ? { email } : undefined));
  // @ts-expect-error: The key's column is missing.
  people.table("members", { columns }, (_, { email }) => ({ email }));
}

export function theRowsOfDrizzleFit(people: Kind<Person>, turn: Turn<Person>): void {
  const teamId = { name: "team_id", optional: true } as const;
  people.table<Pick<NewMember, "email" | "teamId">>(
    "members",
    { key: "person_id", columns: { email: true, teamId } },
    (_, person) => ({ email: person.email, teamId: person.team }),
  );

  const members = new Table<Omit<NewMember, "createdAt">>("members", {
    columns: { personId: "person_id", email: true, teamId },
  });
  turn.insert(members, { personId: "ann", email: "a" });
  // @ts-expect-error: The database fills this column.
  turn.insert(members, { personId: "ann", email: "a", createdAt: new Date() });

  new Table<Required<Pick<NewMember, "teamId">>>("members", { columns: { teamId: "team_id" } });
}
