// How methods, tasks, blocks and the steps of live objects have ended in the last ten minutes, and the view of
// their last errors.
import { html } from './preact-htm.js';
import { objectsAt } from './address.js';
import { amount, capital } from './format.js';
import { Empty, ObjectLink, Part, Trail, usePart } from './parts.js';
import { Columns } from './widgets.js';
import { Evidence } from './work.js';

// With fewer ends than this, failures do not reach the headline.
const LEAST_ENDS = 5;
const OUTCOMES = ['succeeded', 'rejected', 'failed'];

// For each sort of subject: what the headline says before its name, and what one of its errors says has failed.
export const SORTS = {
  method: { lead: 'Calls of', what: 'The call' },
  task: { lead: 'The task' },
  block: { lead: 'Blocks of', what: 'The block' },
  live: { lead: 'The live step', what: 'The step' },
};

export const END_TITLES = OUTCOMES.map(capital);

// A subject has a sort, a kind and a name. One without a kind collects the methods that are not known to be declared.
export const nameOf = ({ kind, name }) => (kind ? `${kind}.${name}` : 'unknown methods');
export const errorsAt = ({ sort, kind, name }) => objectsAt({ errors: sort, kind, name });

export const totalOf = ({ succeeded, rejected, failed }) => succeeded + rejected + failed;
export const mostlyFails = (counts) => totalOf(counts) >= LEAST_ENDS && counts.failed > totalOf(counts) / 2;

export const LeftOut = ({ reasons }) => reasons.length > 0 && html`
  <p class="in_doubt">▲ Executors that are left out: ${reasons.length}. ${capital(reasons[0])}</p>`;

// The cells with the ends of one subject. `ends` has those of all subjects.
export function EndCells({ ends, subject }) {
  const found = ends.items.find(({ of }) => of.sort === subject.sort && nameOf(of) === nameOf(subject));
  const isKnown = Boolean(found) || ends.unknown.length === 0;
  const cell = (outcome) => {
    const count = found?.counts[outcome] ?? 0;
    if (outcome !== 'failed' || count === 0) return isKnown ? amount(count) : '–';
    return html`<a class="not_served" href=${errorsAt(subject)} aria-label="${amount(count)} failed: the last errors of ${nameOf(subject)}">${amount(count)}</a>`;
  };
  return OUTCOMES.map((outcome) => html`<td data-label=${outcome}>${cell(outcome)}</td>`);
}

export const subjectsOf = (figures, sort) => figures.data?.ends.items.map((it) => it.of).filter((it) => it.sort === sort) ?? [];

// A row for each of `subjects`. `title` heads the column of their names.
export const EndsTable = ({ title, subjects, ends }) => html`<div class="rows"><table class="figures">
  <${Columns} titles=${[title, ...END_TITLES]} />
  <tbody>${subjects.map((it) => html`<tr key=${nameOf(it)}>
    <td class="name"><b>${nameOf(it)}</b></td>
    <${EndCells} ends=${ends} subject=${it} />
  </tr>`)}</tbody>
</table></div>`;

// A key that stays the same while newer errors arrive. An application reports several errors with one time, so the
// errors from this one on, `rest`, tell those apart.
function identity(error, rest) {
  const place = (it) => `${it.evidence.process}/${it.evidence.at_ms}/${it.key}`;
  return `${rest.filter((it) => place(it) === place(error)).length}/${place(error)}`;
}

export function LastErrors({ address: { errors: sort, kind = '', name = '' } }) {
  const subject = { sort, kind, name };
  const error = (it, at, all) => html`<article key=${identity(it, all.slice(at))}>
    <${ObjectLink} to=${it} />
    <${Evidence} item=${it} what=${SORTS[sort]?.what} />
  </article>`;
  const about = () => sort === 'method' && html`<span class="end faint">The log of the process has the traceback.</span>`;
  const show = ({ items, unknown }) => html`
    <${LeftOut} reasons=${unknown} />
    ${items.length ? items.map(error) : html`<${Empty}>None was found. A process forgets its errors when it ends.<//>`}`;

  return html`
    <${Trail} kind=${kind}>${kind ? `${sort} ${name}` : nameOf(subject)}<//>
    <${Part} id="errors" title="Last errors" part=${usePart('errors', subject)} about=${about} show=${show} />`;
}
