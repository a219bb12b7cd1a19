"""Checks that a node without a leader returns an error that makes clients fail over.

usage: eventstore_alone.py HOST:PORT
"""

import os
import sys

from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import AppendDeadlineExceededError, ServiceUnavailableError

client = KurrentDBClient(f"kdb://{sys.argv[1]}?tls=false")
for _ in range(5):
    try:
        client.append_events("alone", current_version=StreamState.ANY, events=[NewEvent(type="T", data=b"{}")])
        sys.exit("an append was accepted without quorum")
    except AppendDeadlineExceededError:
        print("the node has not yet noticed that it lost its leader")
    except ServiceUnavailableError as error:
        assert "Server Is Not Ready" in str(error), error
        os._exit(0)
sys.exit("the node never reported that it is not ready")
