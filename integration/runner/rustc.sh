#!/bin/bash
# Cargo's RUSTC_WRAPPER while the tests are built. Unit tests compile their whole crate a second
# time, and optimizing these crates takes far longer than their tests run. A profile cannot treat a
# crate and its unit tests differently.
[[ " $* " != *" --crate-name "@(replicator|data_path|supervisor|simulator)" "*" --test "* ]] || set -- "$@" -C opt-level=0
exec "$@"
