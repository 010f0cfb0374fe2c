#!/usr/bin/python3
"""Reads `status --all --json`, and prints the next commands to run, as lines of HOST COMMAND.

They are the steps of the most urgent cause that has any, except the lines in the file TRIED. A step
that can lose something is the last resort, and only the first one is ever chosen.
"""

import json
import sys
from pathlib import Path

tried = Path(sys.argv[1]).read_text().splitlines()
for cause in json.load(sys.stdin)["verdict"]["causes"]:
    safe: list[str] = []
    losing: list[str] = []
    for step in cause["advice"]:
        if step["command"]:
            (losing if step["loses"] else safe).append(f"{step['host']} {step['command']}")
    for lines in safe, losing[:1]:
        if untried := [line for line in lines if line not in tried]:
            print(*untried, sep="\n")
            sys.exit()
