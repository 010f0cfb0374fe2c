#!/bin/bash
# Makes the Debian root that most sites share, while the programs are still being built. Without this
# part, the first site makes the root, and the others wait for it.
. "$(dirname "$0")/../real/lib.sh"
. "$here/asterisk/installed.sh"
# There is no repld to check yet.
need_build() { :; }
need_libc_of() { :; }
need_root
scratch
fetch_debian
