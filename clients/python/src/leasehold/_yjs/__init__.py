"""The parts of `leasehold.yjs`.

pycrdt cannot keep what Yjs clients write. It turns a `BigInt` into a float, reorders the keys of an object, and miscounts
a text once an edit has cut an emoji in half. So `history` keeps the clients' own bytes, and all that is stored or sent
comes from there. `view` builds a pycrdt document from it for the application.

`binary` and `update` are Yjs's encoding, `presence` is who is here, and `protocol` has the messages of `y-websocket`.
"""
