"""`make demo-live`: the shared document and the auction, with their real clients."""
