#!/usr/bin/python3
"""A slow mail server at ADDRESS that defers every mail."""

import socket
import sys
import time
from contextlib import suppress

DELAY_SECONDS = 15

with socket.create_server((sys.argv[1], 25)) as server:
    while True:
        with server.accept()[0] as client, suppress(OSError):
            time.sleep(DELAY_SECONDS)
            client.sendall(b"421 try again later\r\n")
