// How methods and tasks have ended in the last ten minutes, and the view of their last errors.
import { html } from './preact-htm.js';
import { objectsAt } from './address.js';
import { amount, capital } from './format.js';
import { Empty, ObjectLink, Part, Trail, usePart } from './parts.js';
import { Evidence } from './work.js';

// With fewer ends than this, failures do not reach the headline.
const LEAST_ENDS = 5;
const OUTCOMES = ['succeeded', 'rejected', 'failed'];

export const END_TITLES = OUTCOMES.map(capital);

// A subject is a method or a task. One subject without a kind collects the methods that are not known to be declared.
export const nameOf = ({ kind, name }) => (kind ? `${kind}.${name}` : 'unknown methods');
export const errorsAt = ({ is_task: isTask, kind, name }) => objectsAt({ errors: isTask ? 'task' : 'method', kind, name });

export const totalOf = ({ succeeded, rejected, failed }) => succeeded + rejected + failed;
export const mostlyFails = (counts) => totalOf(counts) >= LEAST_ENDS && counts.failed > totalOf(counts) / 2;

export const LeftOut = ({ reasons }) => reasons.length > 0 && html`
  <p class="in_doubt">▲ Executors that are left out: ${reasons.length}. ${capital(reasons[0])}</p>`;

// The cells with the ends of one subject. `ends` has those of all subjects.
export function EndCells({ ends, subject }) {
  const found = ends.items.find(({ of }) => of.is_task === subject.is_task && nameOf(of) === nameOf(subject));
  const isKnown = Boolean(found) || ends.unknown.length === 0;
  const cell = (outcome) => {
    const count = found?.counts[outcome] ?? 0;
    if (outcome !== 'failed' || count === 0) return isKnown ? amount(count) : '–';
    return html`<a class="not_served" href=${errorsAt(subject)} aria-label="${amount(count)} failed: the last errors of ${nameOf(subject)}">${amount(count)}</a>`;
  };
  return OUTCOMES.map((outcome) => html`<td data-label=${outcome}>${cell(outcome)}</td>`);
}

export function LastErrors({ address: { errors: sort, kind = '', name = '' } }) {
  const subject = { is_task: sort === 'task', kind, name };
  const error = (it) => html`<article key="${it.evidence.process}/${it.evidence.at_ms}/${it.key}">
    <${ObjectLink} to=${it} />
    <${Evidence} item=${it} what=${subject.is_task ? undefined : 'The call'} />
  </article>`;
  const about = () => !subject.is_task && html`<span class="end faint">The log of the process has the traceback.</span>`;
  const show = ({ items, unknown }) => html`
    <${LeftOut} reasons=${unknown} />
    ${items.length ? items.map(error) : html`<${Empty}>None was found. A process forgets its errors when it ends.<//>`}`;

  return html`
    <${Trail} kind=${kind}>${kind ? `${subject.is_task ? 'task' : 'method'} ${name}` : nameOf(subject)}<//>
    <${Part} id="errors" title="Last errors" part=${usePart('errors', subject)} about=${about} show=${show} />`;
}
