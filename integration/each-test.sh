#!/bin/bash
# each-test.sh BINARY [FILTER...]: Cargo's runner for integration/test.sh, on a machine without
# nextest. Runs each test of the binary in a process of its own, several at a time. One process
# allows only one cluster at a time, and those tests mostly wait.
set -u -o pipefail

at_once=${NEXTEST_TEST_THREADS:-$(nproc)}
# The limit on clusters matches that in .config/nextest.toml.
[ "$CARGO_PKG_NAME" != integration ] || at_once=4

names=
[[ ! ${1##*/} =~ ^(${SLOW_BINARIES:-})- ]] || names=$SAMPLE

# Each test's output is printed at its end, so that the lines of two tests do not mix.
# shellcheck disable=SC2016
"$@" --list --format terse | sed -n 's/: test$//p' | awk -v names="$names" '$0 ~ names' |
    xargs -r -d '\n' -n 1 -P "$at_once" bash -c '
        output=$("$0" --exact "$1" 2>&1) && code=0 || code=1
        echo "$output"
        exit $code' "$1"
