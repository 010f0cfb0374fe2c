# shellcheck shell=bash disable=SC2154
# Builds the programs of a released commit into $released/ci. RELEASED names the commit; the default
# is 0.7.0, the release before this version. Source this file after lib.sh. Several scripts may use it at once.
#
# No test runs an older version, but pack.sh can pack its files:
#   0.6.0 530c67b7    0.4.0 1ebca25f    0.2.0 86447a2d              0.1.0, final build cc2b0b35
#   0.5.0 d1305a0f    0.3.0 31148070    0.3.0, preview 1c358ee0     0.1.0, early build c70ab7ed

commit=${RELEASED:-0d4d2a5f}
root=$here/../..
# The build is kept under this name, so a branch or a tag must become its commit.
[[ $commit =~ ^[0-9a-f]{7,}$ ]] || commit=$(git -C "$root" rev-parse --short=8 "$commit^{commit}") || exit 2
released=$(realpath -m "$bin/../released/$commit")

# level_in COMMAND...: prints the highest feature level, from the source file that the command prints
level_in() { "$@" | sed -n 's/^pub const FEATURE_LEVEL: u16 = \([0-9]*\);/\1/p'; }
current_level() { level_in cat "$root/replicator/src/wire/hello.rs"; }
released_level() { level_in git -C "$root" show "$commit:replicator/src/wire/hello.rs"; }

# Builds the release once, beside the current build. Most libraries are reused from the current
# build, so their features and profiles must match. The product's own crates are not optimized, to save
# time.
build_released() {
    local lock
    need git cargo
    mkdir -p "${released%/*}"
    exec {lock}> "$released.lock"
    flock "$lock"
    if [ ! -e "$released/$commit" ]; then compile_released; fi
    exec {lock}>&-
    say "the programs of $commit are there"
}
compile_released() {
    local source=$released/source crate plain=()
    git -C "$root" cat-file -e "$commit^{commit}" 2> /dev/null || skip "commit $commit is not here; git fetch --unshallow brings it"
    rm -rf "$released"
    mkdir -p "$source" "$released/ci/deps"
    # With the commit's times, cargo would take the current crates of the same version for the released ones.
    git -C "$root" archive "$commit" | tar xm -C "$source" || die "no sources of $commit"
    # The scripts install these files from today's paths, which 0.7.0 and older releases lack.
    [ -d "$source/tools/packaging" ] || (cd "$source/tools" && mkdir -p packaging pacemaker fence &&
        ln -s ../systemd ../packages/{debian,witness} packaging && ln -s ../ocf pacemaker && ln -s ../reset-when-fenced fence) || die "no links"
    if ! grep -q '^\[profile\.ci\]' "$source/Cargo.toml"; then
        sed -i -e '/^serde = /s/"derive"/"derive", "alloc"/' \
            -e 's/^tracing = .*/tracing = { version = "0.1", default-features = false, features = ["std"] }/' \
            -e 's/^getrandom = .*/getrandom = { version = "0.4", features = ["std", "sys_rng"] }/' "$source/Cargo.toml"
    fi
    awk '/^\[/ { is_profile = /^\[profile/ } is_profile == (FILENAME == ARGV[2])' "$source/Cargo.toml" "$root/Cargo.toml" > "$source/merged.toml"
    mv "$source/merged.toml" "$source/Cargo.toml"
    # Copy cargo's fingerprints before the libraries. Other builds may be running, and cargo writes
    # a fingerprint after its library.
    cp -a "$bin/.fingerprint" "$bin/build" "$released/ci"
    find "$bin/deps" -name 'lib*' -exec cp -a -t "$released/ci/deps" {} +
    for crate in replicator data-path; do plain+=(--config "profile.ci.package.$crate.opt-level=0"); done
    (cd "$source" && CARGO_INCREMENTAL=0 nice -n 10 cargo build --target-dir "$released" --profile ci --bins -p nbd-server -p tools "${plain[@]}") > "$T/build.log" 2>&1 ||
        {
            ! grep -qE 'failed to (download|fetch|get|query)|[Cc]ould not resolve|offline' "$T/build.log" || skip "the libraries of the released version can not be had"
            die "the released version is not built"
        }
    rm -rf "$released"/ci/{.fingerprint,build,deps}
    touch "$released/$commit"
}
