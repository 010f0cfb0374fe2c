# shellcheck shell=bash disable=SC2154
# Follows the steps that `replctl check` prints after an update.

# list_steps HOST: the other functions use this list
list_steps() {
    checked=$1
    on "$1" "replctl check" > "$T/check.log" 2>&1 || die "check fails on $1: $(cat "$T/check.log")"
    sed -n 's/^WARN  update *\(.*\) \[update-step\]$/\1/p' "$T/check.log" | tee -a "$T/commands.log" > "$T/steps"
}
has_step() { grep -q -- "$1" "$T/steps" || die "$checked has no step '$1': $(cat "$T/steps")"; }
lacks_step() { ! grep -- "$1" "$T/steps" || die "$checked still has these steps"; }
has_no_steps() { list_steps "$1" && lacks_step .; }

# names_older PATTERN: check compares version numbers, and the current build keeps that of the last
# release until the next one is prepared
names_older() {
    if [ "$(version_of "$released/ci")" = "$(version_of "$bin")" ]; then lacks_step "$1"; else has_step "$1"; fi
}
version_of() { "$1/repld" --version 2> /dev/null; }

# take_step PATTERN: runs the command of that step, as it was printed
take_step() {
    local command
    has_step "$1.*: run "
    command=$(sed -n "/$1/s/.*: run //p" "$T/steps")
    say "$checked# $command"
    on "$checked" "$command" >> "$T/commands.log" 2>&1 || die "that step has failed"
}

# For nodes that share one machine. install_programs DIRECTORY replaces the files in $T/sbin, as a
# package does.
install_programs() { command install -D -t "$T/sbin" "$1"/{repld,replctl} || die "install"; }
