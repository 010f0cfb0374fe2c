#!/bin/bash
# Cargo's RUSTC_WRAPPER while the tests are built. The unit tests of nbd-server compile the whole
# crate a second time, and optimizing it takes far longer than those tests run. A profile cannot
# treat a crate and its unit tests differently.
[[ " $* " != *" --crate-name nbd_server "*" --test "* ]] || set -- "$@" -C opt-level=0
exec "$@"
