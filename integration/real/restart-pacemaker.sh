#!/bin/bash
# restart.sh under Pacemaker, as a part of its own for integration/test.sh.
exec "$(dirname "$0")/restart.sh" --pacemaker
