# Searches for bugs in the deciding code: the model checker, the simulation, fuzzing and mutants.

# Empty: every bug. `make model-bugs BUG=Quota` plants those with that in their name.
BUG ?=
SECONDS ?= 600
MODEL = $(CARGO) run --locked --profile model --package leasehold-model-check
SIMULATE = $(CARGO) run --locked --profile sim --package leasehold-simulation

model: ## explore the protocol with a model checker: over a million states; fails if an invariant breaks or if not everything was reached; ONLY=WORD for some scenarios
	@$(MODEL) -- bound $(if $(ONLY),"$(ONLY)")

model-deep: ## the same, over ten million states (half an hour on two processors, 3 GB)
	@$(MODEL) -- deep

model-bugs: ## plant known bugs in a copy of the tree, and see the model checker find each; BUG=NAME for some
	@tests/bugs/run.sh $(MODEL) -- bugs $(BUG)

sim: protoc ## simulate one seed and print its trace; SEED=N says which
	@$(SIMULATE) -- seed $(SEED)

sim-many: protoc ## simulate N seeds (200; fewer than 150 do not reach everything that must be), two at a time on two processors; fails if an invariant does
	@$(SIMULATE) -- many $(N)

sim-witnesses: protoc ## simulate only N seeds with witnesses
	@$(SIMULATE) -- many $(N) --from 1000000 --incomplete

sim-bugs: protoc ## plant known bugs in a copy of the tree, and see the simulation find each; BUG=NAME for some
	@tests/bugs/run.sh $(SIMULATE) -- bugs --only "$(BUG)"

test-calls: ## calls, messages, timers and tasks under random faults, with and without partitions; N seeds from SEED on
	CALLS_SEED=$(SEED) CALLS_SEEDS=$(N) $(CARGO) test --locked --package leasehold-objects --lib -- hold_under_random_faults d3_

calls-bugs: ## plant known bugs in a copy of the tree, and see that test find each; BUG=NAME for some
	@CARGO="$(CARGO)" tests/bugs/run.sh tests/bugs/calls.sh "$(BUG)"

# Each target for SECONDS; new inputs are kept in target/corpus, those worth keeping are copied to fuzz/corpus by hand, where `make test` plays them.
fuzz: protoc ## feed every decoder, the configuration and the agent types with bytes for SECONDS each (600); ONLY=holder for one
	@$(CARGO) fuzz --version >/dev/null 2>&1 || $(CARGO) install cargo-fuzz --locked
	@for target in $(or $(ONLY),$$(ls fuzz/corpus)); do \
	  mkdir -p target/corpus/$$target; echo "$$target: $(SECONDS) s"; \
	  $(CARGO) fuzz run --sanitizer none --target-dir target/fuzz $$target target/corpus/$$target fuzz/corpus/$$target -- \
	    -max_total_time=$(SECONDS) -max_len=4096 -timeout=10 -print_final_stats=1 -verbosity=0 || exit 1; \
	done

mutants: tools ## break the deciding code one expression at a time; every survivor is a missing test; PACKAGE=model, actors, agents or persistence for one; PACKAGE=model SAMPLE=100 SEED=0 for a sample
	@$(CARGO) mutants --version >/dev/null 2>&1 || $(CARGO) install cargo-mutants --locked
	scripts/mutants.sh $(PACKAGE) $(if $(SAMPLE),$(SAMPLE) $(SEED))

.PHONY: model model-deep model-bugs sim sim-many sim-witnesses sim-bugs test-calls calls-bugs fuzz mutants
