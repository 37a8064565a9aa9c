"""Objects in Python, Node.js and Rust, on PostgreSQL and SQLite."""
