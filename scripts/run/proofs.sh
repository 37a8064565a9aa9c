# The trials that search for bugs in the deciding code: the model checker, the simulation, fuzzing and mutants.

# Empty: every bug. BUG=Quota plants those with that in their name.
BUG=${BUG:-}
MODEL="$CARGO run --locked --profile model --package leasehold-model-check --"
SIMULATE="$CARGO run --locked --profile sim --package leasehold-simulation --"

trial-model() { ## the model checker explores over a million states; ONLY=WORD for some scenarios
  exec $MODEL bound ${ONLY:+"$ONLY"}
}

trial-model-deep() { ## it explores over ten million states (half an hour on two processors, 3 GB)
  exec $MODEL deep
}

trial-model-bugs() { ## the model checker finds each bug that is planted in a copy of the tree; BUG=NAME for some
  exec tests/bugs/run.sh $MODEL bugs $BUG
}

trial-sim() { ## simulate one SEED, and print its trace
  step-protoc
  exec $SIMULATE seed $SEED
}

trial-sim-many() { ## simulate N (200) seeds; fewer than 150 do not reach all that must be reached
  step-protoc
  exec $SIMULATE many $N
}

trial-sim-witnesses() { ## simulate only N seeds with witnesses
  step-protoc
  exec $SIMULATE many $N --from 1000000 --incomplete
}

trial-sim-bugs() { ## the simulation finds each bug that is planted in a copy of the tree; BUG=NAME for some
  step-protoc
  exec tests/bugs/run.sh $SIMULATE bugs --only "$BUG"
}

trial-calls() { ## calls, messages, timers and tasks under random faults, also in partitions; N seeds from SEED on
  CALLS_SEED=$SEED CALLS_SEEDS=$N $CARGO test --locked --package leasehold-objects --lib -- hold_under_random_faults d3_
}

trial-calls-bugs() { ## `calls` finds each bug that is planted in a copy of the tree; BUG=NAME for some
  CARGO=$CARGO tests/bugs/run.sh tests/bugs/calls.sh "$BUG"
}

# New inputs are kept in target/corpus. Copy those worth keeping to fuzz/corpus, where `make test` plays them.
trial-fuzz() { ## feed each decoder with bytes for FUZZ_SECONDS (600); ONLY=holder for one
  local seconds=${FUZZ_SECONDS:-600} target
  step-protoc
  cargo_tool fuzz
  for target in ${ONLY:-$(ls fuzz/corpus)}; do
    mkdir -p "target/corpus/$target"
    echo "$target: $seconds s"
    $CARGO fuzz run --sanitizer none --target-dir target/fuzz "$target" "target/corpus/$target" "fuzz/corpus/$target" -- \
      -max_total_time="$seconds" -max_len=4096 -timeout=10 -print_final_stats=1 -verbosity=0
  done
}

trial-mutants() { ## break one expression at a time; takes PACKAGE=model, actors, agents or persistence, SAMPLE, SEED
  step-tools
  cargo_tool mutants
  exec scripts/mutants.sh ${PACKAGE:-} ${SAMPLE:+$SAMPLE $SEED}
}
