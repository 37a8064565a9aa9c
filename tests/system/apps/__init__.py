"""Hocuspocus, Socket.IO and an MCP server behind the gateway. They run in an environment of their own."""
