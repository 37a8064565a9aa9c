//! Placement by load on synthetic traces, and reading trace files.

use leasehold_replay::{Trace, replay};

#[test]
fn steady_load_is_evened_out_in_few_moves_and_then_nothing_moves() {
    let outcome = replay(&Trace::synthetic("steady", 10, 1).unwrap(), 10, 1);
    assert!(outcome.ratio <= 1.04 && outcome.ratio_by_count > 1.1, "{outcome:?}");
    assert!(outcome.moves.iter().sum::<usize>() <= 20 && outcome.moves[60..].iter().all(|moves| *moves == 0));
}

#[test]
fn a_hot_spot_that_jumps_is_followed() {
    let outcome = replay(&Trace::synthetic("jump", 10, 1).unwrap(), 10, 1);
    assert!(outcome.ratio <= 1.06 && outcome.ratio_by_count > 1.3, "{outcome:?}");
    assert!(outcome.moves.iter().sum::<usize>() <= 130, "{outcome:?}");
}

/// Case 77.
#[test]
fn twenty_calls_a_round_on_ten_executors_and_then_none_move_nothing() {
    let round = |round: usize| (0..1024).map(|shard| u64::from(round < 100 && shard < 20)).collect();
    let outcome = replay(&Trace { steps: (0..150).map(round).collect() }, 10, 1);
    assert_eq!(outcome.moves.iter().sum::<usize>(), 0);
}

#[test]
fn a_trace_is_read_as_editors_save_it_and_a_wrong_cell_is_named() {
    let expected = Trace { steps: vec![vec![3, 0], vec![1, 2]] };
    assert_eq!(Trace::parse("\u{feff}step,0,1\r\n0,3,0\r\n\r\n1, 1,\"2\"".as_bytes()), Ok(expected));
    assert_eq!(
        Trace::parse(b"step,0,1\n0,3,x\n").unwrap_err(),
        "line 2, shard 1: expected a whole number, found \"x\""
    );
    assert_eq!(Trace::parse(b"step,0,1\n0,3\n").unwrap_err(), "line 2: expected 2 shards, found 1");
}
