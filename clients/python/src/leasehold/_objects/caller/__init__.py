"""What any process asks of an object's owner: calls, reads and followers."""
