#!/usr/bin/python3
"""Captures the hosts' UDP packets on the phones' network. Prints each different finding once:

HOST sip|audio SOURCE    the source address of a packet
HOST names ADDRESS       an address in its Contact or SDP
"""

import re
import socket

IPV4 = 0x0800
ETHERNET_BYTES = 14
UDP_BYTES = 8
# The last byte of each host's MAC address.
HOSTS = {1: "pbx-a", 2: "pbx-b"}


def findings(packet: bytes) -> list[str]:
    """Describes one IP packet."""
    if packet[9] != socket.IPPROTO_UDP:
        return []
    source = socket.inet_ntoa(packet[12:16])
    payload = packet[4 * (packet[0] & 15) + UDP_BYTES :].decode("latin-1")
    if "SIP/2.0" in payload:
        named = re.findall(r"^(?:Contact:|c=).*?(192\.0\.2\.1\d)", payload, re.MULTILINE)
        return [f"sip {source}", *(f"names {address}" for address in named)]
    return [f"audio {source}"] if payload.startswith("\x80\0") else []


def main() -> None:
    """Runs until it is killed."""
    wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    wire.bind(("br1", IPV4))
    print("listening", flush=True)
    seen: set[str] = set()
    while True:
        frame = wire.recv(65536)
        if host := HOSTS.get(frame[11]):
            lines = {f"{host} {finding}" for finding in findings(frame[ETHERNET_BYTES:])}
            for line in lines - seen:
                print(line, flush=True)
            seen |= lines


if __name__ == "__main__":
    main()
