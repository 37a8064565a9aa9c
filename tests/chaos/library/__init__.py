"""A service on the Rust library is killed, frozen and restarted."""
