"""Tells the holder what this process runs, so that it can name what blocks the event loop, and blame a crash (C9, C10).

`work` knows whose code runs, and sets the marks. The `sampler` looks at a blocked event loop from a thread, and a
`nudge` gets that thread the GIL. Marks and samples go into the `running_file`, which the holder reads.
"""
