# shellcheck shell=bash disable=SC2154
# The words that run a command on a host and read its output. lib.sh and guest-words.sh source this file.
#
# A question only returns a code, so it belongs behind wait_for, "if" or "!", or before "|| die". A check
# ends the test.
#
#   question                  check
#   on                        run (in lib.sh and guest-words.sh)
#   try                       accepted, refused, does
#   shows                     await_output
#   says, status_has          await_status
#   has_output                expect_output, expect_text
#
# A PATTERN is an extended regular expression. A TEXT is matched as it is.

# on HOST COMMAND: whether the shell command succeeds there. The file that makes the hosts sets
# $host_kind, and defines the function for that kind.
host_kind=node
on() { "on_$host_kind" "$@"; }

# on_node NODE COMMAND: for nodes that share one host. `replctl` in the command stands for `ctl NODE`.
on_node() {
    local node=$1 code
    # shellcheck disable=SC2317
    replctl() { [ "$1" != --config ] || shift 2; ctl "$node" "$@"; }
    eval "$2"
    code=$?
    unset -f replctl
    return $code
}

# --- The output of one command, which stays in $T/said.log.

# try HOST COMMAND: like `on`, but keeps the output instead of printing it
try() { (on "$@") > "$T/said.log" 2>&1; }
# accepted HOST COMMAND
accepted() { try "$@" || die "on $1: $2: exit $?: $(< "$T/said.log")"; }
# does CODE NODE VERB...: checks the exit code of `ctl NODE VERB...`
does() {
    local code=0
    ctl "${@:2}" > "$T/said.log" 2>&1 || code=$?
    [ $code = "$1" ] || die "${*:2}: exit $code, not $1: $(< "$T/said.log")"
}

# has_output PATTERN...: whether each pattern matches a line of that output
has_output() {
    local pattern
    for pattern in "$@"; do grep -qE -- "$pattern" "$T/said.log" || return; done
}
expect_output() { has_output "$@" || die "no line matches '$*' in: $(< "$T/said.log")"; }
expect_text() { grep -qF -- "$1" "$T/said.log" || die "no '$1' in: $(< "$T/said.log")"; }

# shows HOST COMMAND PATTERN...: whether the command prints all patterns, with any exit code
shows() {
    try "$1" "$2" < /dev/null || :
    has_output "${@:3}"
}
await_output() { wait_for 10 "$1# $2 shows ${*:3}" shows "$@"; }

# refused HOST TEXT COMMAND: the command must fail, and print the text. Its output stays in $T/refused.log.
refused() {
    ! on "$1" "$3" > "$T/refused.log" 2>&1 < /dev/null || die "accepted on $1: $3"
    grep -qF -- "$2" "$T/refused.log" || die "no '$2' from: $3"
}

# --- The status, which stays in $T/status.log. Its lines are joined, because a sentence may be wrapped.

# joined_status HOST OPTIONS
joined_status() { on "$1" "replctl status $2" 2>&1 | tee "$T/status.log" | tr -s ' \n' ' '; }
# says HOST GLOB: whether `replctl status --all` on that host contains a match of the shell pattern
says() { [[ $(joined_status "$1" --all) == *$2* ]]; }
# status_has HOST OPTIONS PATTERN...
status_has() {
    local status pattern
    status=$(joined_status "$1" "$2")
    for pattern in "${@:3}"; do [[ $status =~ $pattern ]] || return; done
}
# await_status HOST PATTERN: waits until `replctl status --all` matches
await_status() { wait_for 20 "the status on $1 has '$2'" status_has "$1" --all "$2"; }
