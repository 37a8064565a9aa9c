"""Compares the package's limits and close codes with the table in tests/contract/constants."""

import inspect
import json
import re
from pathlib import Path

from leasehold import Kind, Rejected
from leasehold._objects import channel, current, errors, ranges
from leasehold._objects.caller import feeds, requests
from leasehold._objects.definitions import definition, handle, signature, task
from leasehold._objects.live import (
    back_off,
    budget,
    closing,
    document,
    gate,
    handlers,
    instance,
    outbox,
    parts,
    pump,
    reporter,
    saver,
    sockets,
)
from leasehold._objects.owner import access, batch, block, draft, entries, figures, local_calls, outcomes, turn
from leasehold._objects.updates import format as updates_format
from leasehold._objects.updates import reading, writer
from leasehold._objects.values import typed

ROOT = Path(__file__).parents[3]
TABLE = json.loads((ROOT / "tests/contract/constants/table.json").read_bytes())


def default(function, parameter):
    return inspect.signature(function).parameters[parameter].default


def longest_name():
    return max(length for length in range(1000) if definition.NAME.fullmatch("x" * length))


def constants():
    return {
        "name_bytes": longest_name(),
        "key_bytes": definition.MAX_KEY_BYTES,
        "idempotency_key_bytes": definition.MAX_IDEMPOTENCY_KEY_BYTES,
        "timer_name_bytes": turn.MAX_TIMER_NAME_BYTES,
        "state_bytes": definition.MAX_STATE_BYTES,
        "value_bytes": typed.MAX_VALUE_BYTES,
        "block_result_bytes": definition.MAX_RESULT_BYTES,
        "argument_bytes": typed.MAX_VALUE_BYTES,
        "refusal_bytes": signature.MAX_REFUSAL_BYTES,
        "error_characters": outcomes.MAX_ERROR_CHARS,
        "logs": entries.MAX_LOGS,
        "page_entries": ranges.MAX_PAGE,
        "turn_changes": draft.MAX_CHANGES,
        "turn_sends": draft.MAX_SENDS,
        "turn_bytes": draft.MAX_BYTES,
        "waiting_turns": block.MAX_WAITING_TURNS,
        "long_turn_ms": access.LONG_TURN_S * 1000,
        "local_calls": local_calls.MAX_LOCAL_CALLS,
        "shared_commit_methods": batch.MAX_RUNS,
        "shared_commit_ms": batch.SLICE_S * 1000,
        "shared_commit_outcome_size": batch.MAX_OUTCOMES,
        "requests_under_way": channel.MAX_OPEN_REQUESTS,
        "retry_after_ms": errors.RETRY_AFTER_MS,
        "call_default_timeout_ms": requests.DEFAULT_TIMEOUT_S * 1000,
        "call_timeout_ms": requests.MAX_TIMEOUT_S * 1000,
        "follower_kept_pages": feeds.KEPT_PAGES,
        "follower_kept_bytes": feeds.KEPT_BYTES,
        "follower_pause_ms": feeds.PAUSE_S * 1000,
        "watcher_pause_ms": handle.RELOAD_PAUSE_S * 1000,
        "alarms_at_once": definition.MAX_ALARMS,
        "default_alarms_at_once": default(Kind, "max_alarms"),
        "task_tries": task.MAX_TRIES,
        "task_timeout_ms": task.MAX_TIMEOUT_S * 1000,
        "task_limit": task.MAX_LIMIT,
        "task_keep_output_ms": task.MAX_KEEP_OUTPUT_S * 1000,
        "task_definitions": current.MAX_TASKS,
        "task_default_tries": default(Kind.task, "tries"),
        "task_default_timeout_ms": default(Kind.task, "timeout") * 1000,
        "task_default_limit": default(Kind.task, "limit"),
        "task_default_keep_output_ms": task.KEEP_OUTPUT_S * 1000,
        "last_errors": figures.MAX_ERRORS,
        "live_default_idle_ms": default(Kind.live, "idle") * 1000,
        "live_default_retry_ms": default(Kind.live, "retry") * 1000,
        "live_default_message_bytes": default(Kind.live, "max_message_bytes"),
        "live_handler_ms": handlers.HANDLER_S * 1000,
        "live_wind_down_ms": instance.WIND_DOWN_S * 1000,
        "live_stop_ms": instance.STOP_S * 1000,
        "live_unsaved_bytes": budget.BUDGET_BYTES,
        "live_unsaved_messages": budget.MAX_MESSAGES,
        "live_large_message_bytes": budget.LARGE_BYTES,
        "live_slow_handler_ms": budget.SLOW_HANDLER_S * 1000,
        "live_held_output_bytes": gate.MAX_HELD_BYTES,
        "live_unwritten_bytes": outbox.MAX_OUTBOX_BYTES,
        "live_write_ms": pump.WRITE_S * 1000,
        "live_slowest_bytes_per_second": pump.MIN_BYTES_PER_S,
        "live_close_delay_ms": sockets.CLOSE_DELAY_S * 1000,
        "live_reason_bytes": closing.MAX_REASON_BYTES,
        "live_commit_pause_ms": saver.RETRY_PAUSE_S * 1000,
        "live_foreign_parts": parts.MAX_FOREIGN_PARTS,
        "live_first_pause_ms": back_off.FIRST_PAUSE_S * 1000,
        "live_longest_pause_ms": back_off.MAX_PAUSE_S * 1000,
        "live_forget_failures_ms": back_off.FORGET_S * 1000,
        "live_failing_keys": back_off.MAX_FAILING_KEYS,
        "live_log_lines": reporter.MAX_LINES,
        "live_log_window_ms": reporter.WINDOW_S * 1000,
        "document_update_bytes": updates_format.MAX_UPDATE_BYTES,
        "document_part_bytes": updates_format.PART_BYTES,
        "document_overhead_bytes": updates_format.UPDATE_OVERHEAD,
        "document_save_overhead_bytes": updates_format.SAVE_OVERHEAD,
        "document_growth_bytes": writer.MIN_GROWTH,
        "document_parts_ahead": writer.PARTS_AHEAD,
        "document_snapshot_parts": writer.PARTS_OF_CHORE,
        "document_deletes": writer.DELETES_OF_CHORE,
        "document_reads": reading.MAX_ATTEMPTS,
        "document_slice_ms": document.SLICE_S * 1000,
        "close_too_large": list(closing.TOO_LARGE),
        "close_failed": list(closing.FAILED),
        "close_moved": list(closing.MOVED),
        "close_stale": list(closing.STALE),
        "close_unavailable": list(closing.UNAVAILABLE),
        "close_held": list(closing.HELD),
        "close_too_slow": list(closing.TOO_SLOW),
        "close_rejected": list(closing.close_for(Rejected("REASON"), "connect")),
        "close_not_found": list(closing.NOT_FOUND),
        "close_deleted": list(closing.DELETED),
        "close_not_routed": list(closing.NOT_ROUTED),
        "close_unsavable": list(closing.UNSAVABLE),
    }


def the_limits_and_close_codes_are_those_of_the_table():
    values = {name: row.get("except", {}).get("python", row["value"]) for name, row in TABLE.items()}
    assert constants() == {name: value for name, value in values.items() if value is not None}


def the_manual_lists_the_close_codes_of_the_table():
    listed = re.findall(r"^\| (\d{4}) \|", (ROOT / "docs/live/rooms.md").read_text(), re.MULTILINE)
    assert set(map(int, listed)) == {row["value"][0] for name, row in TABLE.items() if name.startswith("close_")}
