#!/bin/bash
# Runs restart.sh under Pacemaker, as a separate part of integration/test.sh.
exec "$(dirname "$0")/restart.sh" --pacemaker
