"""`make demo NAME=tables`: the user's own tables, in rollouts and while they fail."""
