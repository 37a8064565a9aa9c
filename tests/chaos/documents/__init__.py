"""`make demo NAME=live`: the shared document and the auction, with their real clients."""
