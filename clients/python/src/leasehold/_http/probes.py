"""Hides the gateway's probes from uvicorn's access log.

A gateway probes each new connection. On a quiet service, those probes would fill most of the log.
"""

import logging

PROBE_PATH = "/.well-known/leasehold-member"


def hide_from_access_log() -> None:
    """Leaves out the lines of successful probes. It may be called again, and before uvicorn sets up its logging."""
    logging.getLogger("uvicorn.access").addFilter(_is_worth_logging)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    match record.args:
        case (_client, "GET", str(target), _version, 204):
            # The target begins with the server's root path, if it has one.
            is_probe = target.endswith(PROBE_PATH) and "?" not in target
            return not is_probe
        case _:
            return True
