"""A document's updates in a log (N7). Nothing here does I/O.

`format` has the entries, `replay` joins them into updates, and `reading` says which pages to ask for. The `writer`
decides what each commit of an instance writes.
"""
