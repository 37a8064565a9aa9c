"""An agent service streams its answers while its units fail."""
