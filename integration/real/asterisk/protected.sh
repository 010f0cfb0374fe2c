#!/bin/bash
# Situations on a protected Asterisk with MariaDB. Each new file in protected/ joins this test.
#
#   protected.sh [--list | NAME...]   the situations in protected/, or only the named ones
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"
run_situations "$@"
