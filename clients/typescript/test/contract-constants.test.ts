/** Compares the package's limits and close codes with the table in tests/contract/constants. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Rejected } from "leasehold";
import * as caller from "#internal/objects/caller/caller";
import * as feed from "#internal/objects/caller/feed";
import * as polling from "#internal/objects/caller/polling";
import * as checks from "#internal/objects/checks";
import * as definitionsDefinition from "#internal/objects/definitions/definition";
import * as errors from "#internal/objects/errors";
import * as backOff from "#internal/objects/live/back-off";
import * as budget from "#internal/objects/live/budget";
import * as closing from "#internal/objects/live/closing";
import * as liveDefinition from "#internal/objects/live/definition";
import * as liveDocument from "#internal/objects/live/document";
import * as instance from "#internal/objects/live/instance";
import * as outbox from "#internal/objects/live/outbox";
import * as parts from "#internal/objects/live/parts";
import * as pump from "#internal/objects/live/pump";
import * as reporter from "#internal/objects/live/reporter";
import * as saver from "#internal/objects/live/saver";
import * as sockets from "#internal/objects/live/sockets";
import * as ticker from "#internal/objects/live/ticker";
import * as wsSocket from "#internal/objects/live/ws-socket";
import * as access from "#internal/objects/owner/access";
import * as batch from "#internal/objects/owner/batch";
import * as figures from "#internal/objects/owner/figures";
import * as local from "#internal/objects/owner/local";
import * as localCalls from "#internal/objects/owner/local-calls";
import * as tasks from "#internal/objects/owner/tasks";
import * as verdicts from "#internal/objects/owner/verdicts";
import * as watch from "#internal/objects/owner/watch";
import * as writes from "#internal/objects/owner/writes";
import * as ranges from "#internal/objects/ranges";
import * as store from "#internal/objects/store";
import * as format from "#internal/objects/updates/format";
import * as reading from "#internal/objects/updates/reading";
import * as writer from "#internal/objects/updates/writer";
import * as encoding from "#internal/objects/values/encoding";

/** This file runs from build/test. */
const TABLE = new URL("../../../../tests/contract/constants/table.json", import.meta.url);

interface Row {
  value: unknown;
  except?: { typescript?: unknown };
}

function longestName(): number {
  const lengths = Array.from({ length: 1000 }, (_, length) => length);
  return Math.max(...lengths.filter((length) => checks.NAME.test("x".repeat(length))));
}

function pair({ code, reason }: closing.Close): [number, string] {
  return [code, reason];
}

const CONSTANTS = {
  name_bytes: longestName(),
  key_bytes: checks.MAX_BYTES.key,
  idempotency_key_bytes: checks.MAX_BYTES.idempotencyKey,
  timer_name_bytes: checks.MAX_BYTES.name,
  state_bytes: encoding.MAX_STATE_BYTES,
  value_bytes: encoding.MAX_VALUE_BYTES,
  block_result_bytes: encoding.MAX_VALUE_BYTES,
  argument_bytes: definitionsDefinition.MAX_ARGUMENT_BYTES,
  refusal_bytes: encoding.MAX_REFUSAL_BYTES,
  error_characters: verdicts.MAX_MESSAGE_LENGTH,
  logs: writes.MAX_LOGS,
  page_entries: ranges.MAX_PAGE_ENTRIES,
  turn_changes: writes.MAX_ENTRY_CHANGES,
  turn_sends: writes.MAX_SENDS,
  turn_bytes: writes.MAX_BYTES,
  waiting_turns: local.MAX_WAITING_TURNS,
  long_turn_ms: access.LONG_TURN_MS,
  local_calls: localCalls.MAX_LOCAL_CALLS,
  shared_commit_methods: batch.MAX_RUNS,
  shared_commit_ms: batch.MAX_RUNNING_MS,
  shared_commit_outcome_size: batch.MAX_OUTCOMES_LENGTH,
  requests_under_way: store.MAX_UNDER_WAY,
  retry_after_ms: errors.RETRY_AFTER_MS,
  call_default_timeout_ms: caller.DEFAULT_TIMEOUT_MS,
  call_timeout_ms: checks.MAX_TIMEOUT_MS,
  follower_kept_pages: feed.MAX_KEPT_PAGES,
  follower_kept_bytes: feed.MAX_KEPT_LENGTH,
  follower_pause_ms: polling.ASK_AGAIN_AFTER_MS,
  watcher_pause_ms: watch.LOAD_AGAIN_AFTER_MS,
  alarms_at_once: checks.MAX_ALARMS,
  task_tries: checks.MAX_TRIES,
  task_timeout_ms: checks.MAX_TASK_TIMEOUT_MS,
  task_limit: checks.MAX_TASK_LIMIT,
  task_keep_output_ms: checks.MAX_KEEP_OUTPUT_MS,
  task_definitions: tasks.MAX_TASKS,
  task_default_tries: definitionsDefinition.TASK_DEFAULTS.tries,
  task_default_timeout_ms: definitionsDefinition.TASK_DEFAULTS.timeoutMs,
  task_default_limit: definitionsDefinition.TASK_DEFAULTS.limit,
  task_default_keep_output_ms: definitionsDefinition.TASK_DEFAULTS.keepOutputMs,
  last_errors: figures.MAX_ERRORS,
  live_default_idle_ms: liveDefinition.DEFAULTS.idleMs,
  live_default_retry_ms: liveDefinition.DEFAULTS.retryMs,
  live_default_message_bytes: liveDefinition.DEFAULTS.maxMessageBytes,
  live_handler_ms: ticker.HANDLER_SECONDS * 1000,
  live_wind_down_ms: instance.WIND_DOWN_MS,
  live_stop_ms: instance.STOP_SECONDS * 1000,
  live_unsaved_bytes: budget.BUDGET_BYTES,
  live_unsaved_messages: budget.MAX_MESSAGES_PER_SAVE,
  live_large_message_bytes: budget.LARGE_BYTES,
  live_slow_handler_ms: budget.SLOW_MS,
  live_held_output_bytes: budget.MAX_HELD_BYTES,
  live_unwritten_bytes: outbox.MAX_OUTPUT_BYTES,
  live_write_ms: pump.WRITE_SECONDS * 1000,
  live_slowest_bytes_per_second: sockets.SLOWEST_BYTES_PER_SECOND,
  live_ping_ms: wsSocket.PING_SECONDS * 1000,
  live_close_delay_ms: wsSocket.CLOSE_PAUSE_MS,
  live_reason_bytes: closing.MAX_REASON_BYTES,
  live_commit_pause_ms: saver.RETRY_PAUSE_MS,
  live_foreign_parts: parts.MAX_FOREIGN_PARTS,
  live_first_pause_ms: backOff.FIRST_PAUSE_MS,
  live_longest_pause_ms: backOff.MAX_PAUSE_MS,
  live_forget_failures_ms: backOff.FORGET_AFTER_MS,
  live_failing_keys: backOff.MAX_KEYS,
  live_log_lines: reporter.MAX_LINES,
  live_log_window_ms: reporter.WINDOW_MS,
  document_update_bytes: format.MAX_UPDATE_BYTES,
  document_part_bytes: format.PART_BYTES,
  document_overhead_bytes: format.UPDATE_OVERHEAD,
  document_save_overhead_bytes: format.SAVE_OVERHEAD,
  document_growth_bytes: writer.MIN_GROWTH,
  document_parts_ahead: writer.PARTS_AHEAD,
  document_snapshot_parts: writer.PARTS_OF_CHORE,
  document_deletes: writer.DELETES_OF_CHORE,
  document_reads: reading.MAX_ATTEMPTS,
  document_slice_ms: liveDocument.SLICE_MS,
  close_too_large: pair(closing.TOO_LARGE),
  close_failed: pair(closing.FAILED),
  close_moved: pair(closing.MOVED),
  close_stale: pair(closing.STALE),
  close_unavailable: pair(closing.UNAVAILABLE),
  close_held: pair(closing.HELD),
  close_too_slow: pair(closing.TOO_SLOW),
  close_too_fast: pair(closing.TOO_FAST),
  close_silent: pair(closing.SILENT),
  close_rejected: pair(closing.closeFor(new Rejected("REASON"))),
  close_not_found: pair(closing.NOT_FOUND),
  close_deleted: pair(closing.DELETED),
  close_not_routed: pair(closing.NOT_ROUTED),
  close_unsavable: pair(closing.UNSAVABLE),
};

test("the limits and close codes are those of the table", () => {
  const rows: Record<string, Row> = JSON.parse(readFileSync(TABLE, "utf8"));
  const expected: Record<string, unknown> = {};
  for (const [name, { value, except = {} }] of Object.entries(rows)) {
    const { typescript = value } = except;
    if (typescript !== null) expected[name] = typescript;
  }
  assert.deepEqual(CONSTANTS, expected);
});
