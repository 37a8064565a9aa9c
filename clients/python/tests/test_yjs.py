"""What only Python's module for Yjs must do. `tests/system/up/test_yjs.py` has what stock clients see in each language."""

import asyncio
import gc
import threading
import weakref

import pycrdt
import pytest
from leasehold import Kind
from leasehold._yjs.history import History
from leasehold.testkit import TestShards
from leasehold.yjs import YjsDocument, export_document, import_update


def update_with(text):
    return pycrdt.Doc({"text": pycrdt.Text(text)}).get_update()


def text_of(editor):
    with editor.open() as doc:
        return str(doc.get("text", type=pycrdt.Text))


async def a_document_is_freed_when_its_instance_has_ended():
    notes = Kind("note", initial=dict)
    editors = notes.live(YjsDocument)

    def watch(editor):
        with editor.open() as doc:
            doc.get("text", type=pycrdt.Text).insert(0, "mine")
            return weakref.ref(editor), weakref.ref(doc)

    async with TestShards(kinds=[notes], shard_count=1) as test:
        await test.assign(0)
        editor, doc = await editors.use("a", watch)
        await test.revoke(0)

        async with asyncio.timeout(60):
            while editor() or doc():
                await asyncio.sleep(0.01)
                gc.collect()


async def the_applications_copy_catches_up_after_small_and_large_changes():
    notes = Kind("note", initial=dict)
    editors = notes.live(YjsDocument)
    async with TestShards(kinds=[notes]) as test:
        await test.assign_all()
        length = 0
        for size in (1, 10, 300_000, 1):
            await import_update(editors, "a", update_with("x" * size))
            length += size
            assert await editors.use("a", text_of) == "x" * length


async def an_edit_inside_a_character_is_refused_and_leaves_no_trace_in_the_applications_copy():
    def insert(index):
        def edit(editor):
            with editor.open() as doc:
                doc.get("text", type=pycrdt.Text).insert(index, "_")

        return edit

    notes = Kind("note", initial=dict)
    editors = notes.live(YjsDocument)
    async with TestShards(kinds=[notes]) as test:
        await test.assign_all()
        await import_update(editors, "a", update_with("éb"))
        with pytest.raises(ExceptionGroup) as raised:
            await editors.use("a", insert(1))
        assert raised.group_contains(ValueError, match="UTF-8 bytes")

        assert await editors.use("a", text_of) == "éb"
        await editors.use("a", insert(2))
        assert await editors.use("a", text_of) == "é_b"


async def a_large_update_is_loaded_and_exported_off_the_event_loop(monkeypatch):
    threads = []
    restore = History.restore
    monkeypatch.setattr(History, "restore", lambda *given: threads.append(threading.current_thread()) or restore(*given))

    notes = Kind("note", initial=dict)
    editors = notes.live(YjsDocument)
    async with TestShards(kinds=[notes], shard_count=1) as test:
        await test.assign(0)
        await import_update(editors, "a", update_with("x" * 100_000))
        await test.revoke(0)
        await test.assign(0)

        assert len(await editors.use("a", text_of)) == 100_000
        assert len(await export_document(notes, "a")) > 100_000
    assert len(threads) == 2
    assert threading.current_thread() not in threads
