"""Whether an append costs more in a long log than in a short one."""

import statistics

from bench import LINE, Bench, Figure, Server, ratio, set_up

FEW, MANY, APPENDS = 100, 100_000, 100
LINES_IN_A_TURN = 1000
ROUNDS = 15
CHECKPOINT = "SELECT checkpoint_lsn FROM pg_control_checkpoint()"


def cost(bench: Bench, executor: Server, key: str) -> tuple[float, float]:
    """The milliseconds and the kB of WAL of 100 calls, one after another, that each append a line."""
    before = bench.value("SELECT pg_current_wal_insert_lsn()")
    ms = executor.ask(f"POST /append/{key}/{APPENDS}/1")
    return ms, (bench.value("SELECT pg_current_wal_insert_lsn()") - before) / 1000


def of_appends(long: Bench) -> Figure:
    """The cost at 100,000 entries against that at 100, in time or in WAL, whichever grows more."""
    # Each log has its own database. In a shared one, a cost that grows with the table would hit both alike.
    with set_up(long.language, long.scale) as short:
        [of_long], [of_short] = long.start_executors("executor"), short.start_executors("executor")
        turns, rounds = long.scaled(MANY // LINES_IN_A_TURN), 1 + long.scaled(ROUNDS)
        # After a checkpoint, the first change of each page writes all of it to the WAL.
        checkpoints = [it.value(CHECKPOINT) for it in (long, short)]
        of_long.ask(f"POST /append/long/{turns}/{LINES_IN_A_TURN}")
        at_many, at_few = [], []
        for number in range(rounds):
            of_short.ask(f"POST /append/short-{number}/1/{FEW}")
            sides = [(at_many, long, of_long, "long"), (at_few, short, of_short, f"short-{number}")]
            for costs, *side in reversed(sides) if number % 2 else sides:
                costs.append(cost(*side))
        assert checkpoints == [it.value(CHECKPOINT) for it in (long, short)], "there was a checkpoint"
        lines = [it.value("SELECT count(*) FROM entries WHERE value #>> '{}' = $1", LINE) for it in (long, short)]
        assert lines == [turns * LINES_IN_A_TURN + rounds * APPENDS, rounds * (FEW + APPENDS)], lines
    figures = []
    for at, unit in enumerate(("ms", "kB of WAL")):
        # The first round warms up.
        figure = Figure(*(statistics.median(it[at] for it in costs[1:]) for costs in (at_many, at_few)))
        long.say(
            f"ratio {ratio(figure):.2f}; {figure.value:.1f} {unit} in the long log, {figure.baseline:.1f} in a short"
        )
        figures.append(figure)
    return max(figures, key=ratio)
