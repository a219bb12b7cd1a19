"""A node without a leader says so in a way that has clients look for another. Argument: its address."""

import os
import sys

from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import AppendDeadlineExceededError, ServiceUnavailableError

client = KurrentDBClient(f"kdb://{sys.argv[1]}?tls=false")
for _ in range(5):
    try:
        client.append_events("alone", current_version=StreamState.ANY, events=[NewEvent(type="T", data=b"{}")])
        sys.exit("an append was taken without a majority")
    except AppendDeadlineExceededError:
        print("the node still believed in its leader")
    except ServiceUnavailableError as error:
        assert "Server Is Not Ready" in str(error), error
        os._exit(0)
sys.exit("the node never said that it is not ready")
