#!/bin/bash
# Builds the packages, with the debug symbols in separate ones, and prints their paths.
#
#   tools/packaging/package.sh                 .deb, .rpm and the .deb of repl-witness, in target/packages
#   tools/packaging/package.sh release         the same with the plain version number, which the changelog
#                                    must name; refuses uncommitted changes
#   tools/packaging/package.sh deb             only one kind: deb, rpm or witness
#   tools/packaging/package.sh witness-arm64   repl-witness for arm64, built on another architecture
#   REPLICATOR_PROGRAMS=DIR          packs the programs in DIR instead of building them; the
#                                    programs in target/ci are for tests only
#   MAINTAINER='NAME <ADDRESS>'      replaces the placeholder in the .deb packages
#   NO_INSTALL=1                     installs nothing
#
# As root, the script installs the Debian packages that it lacks. Otherwise it lists them.
# target/packages/SHA256SUMS gets the checksums of all packages in that directory.
#
# This script defines the packages' files and their paths. tools/packaging has the metadata that is
# specific to .deb or .rpm.
set -eu
cd "$(dirname "$0")/../.."
. tools/packaging/prerequisites.sh
fail() { echo "package.sh: $*" >&2; exit 1; }

# A release must be one commit, and the newest section of its changelog must describe it.
check_release() {
    local version newest changes
    version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
    newest=$(sed -n '/^## /{s///p;q}' CHANGELOG.md)
    [ "$newest" = "$version" ] || fail "Cargo.toml has version $version, but CHANGELOG.md begins with \"$newest\"; add the section \"## $version\""
    changes=$(git status --porcelain) || fail "a release is built from a git checkout"
    [ -z "$changes" ] || fail "a release is built from a commit; commit or remove these changes:"$'\n'"$changes"
}

is_release=
if [ "${1:-}" = release ]; then
    shift
    is_release=yes
fi
kinds=("$@")
if [ $# = 0 ]; then kinds=(deb rpm witness); fi
needs=(cc:gcc /usr/include/stdio.h:libc6-dev)
# The version of a package comes from the commit.
[ ! -e .git ] || needs+=(git:git)
for kind in "${kinds[@]}"; do
    case $kind in
        deb) needs+=(dh:debhelper) ;;
        # Without eu-strip, rpmbuild would silently leave the debug package without symbols.
        rpm) needs+=(rpmbuild:rpm eu-strip:elfutils cpio:cpio) ;;
        witness) needs+=(dpkg-deb:dpkg strip:binutils) ;;
        witness-arm64) needs+=(dpkg-deb:dpkg aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/include/stdio.h:libc6-dev-arm64-cross) ;;
        *) echo "package.sh: no kind of package $kind; write deb, rpm, witness or witness-arm64" >&2; exit 2 ;;
    esac
done
command -v cargo > /dev/null || fail "the account $(id -un) has no cargo in its PATH; install Rust from https://rustup.rs, or use the account that has it"
mapfile -t missing < <(missing_packages "${needs[@]}")
if [ ${#missing[@]} != 0 ]; then
    may_install || fail "some programs are missing; run as root: apt-get install ${missing[*]}"
    echo "package.sh: installing ${missing[*]}" >&2
    install_packages "${missing[@]}" >&2 || fail "cannot install ${missing[*]}; apt's messages are above"
fi
[ -z "$is_release" ] || check_release

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
if [ -z "${REPLICATOR_PROGRAMS:-}" ]; then
    cargo build --locked --release --bins -p nbd-server -p tools -p integration
fi
programs=$(realpath "${REPLICATOR_PROGRAMS:-$target/release}")

# The tag vVERSION also marks a release. Other builds get a suffix that sorts before that release,
# and after earlier commits.
version=$("$programs/replctl" --version)
version=${version##* }
seconds=$(git log -1 --format=%ct 2> /dev/null || date +%s)
if [ -z "$is_release$(git tag --points-at HEAD --list "v$version" 2> /dev/null)" ]; then version+="~$(date -u -d "@$seconds" +%Y%m%d%H%M%S)"; fi

out=$target/packages
mkdir -p "$out"
work=$(mktemp -d "$out/work-XXXXXX")
trap 'rm -rf "$work"' EXIT

# --- The files and their paths.

{
    echo "# An example, which nothing reads: copy it to /etc/replicator/pbx.toml, the same on every host, with your names, addresses and sizes."
    sed -n '/^```toml$/,/^```$/{//!p}' docs/guides/install.md
} > "$work/example.toml"

tree=$work/tree
put() { install -D -m "$1" -t "$tree/$2" "${@:3}"; } # MODE DIRECTORY FILE...
put 755 usr/sbin "$programs"/{repld,replctl,repl-fence} tools/fence/reset-when-fenced
ln -s repl-fence "$tree/usr/sbin/fence_repl"
ln -s replctl "$tree/usr/sbin/mount.replicator"
ln -s replctl "$tree/usr/sbin/umount.replicator"
put 644 usr/lib/systemd/system tools/packaging/systemd/*
put 755 usr/lib/ocf/resource.d/replicator tools/pacemaker/ocf/*
put 755 usr/lib/replicator tools/packaging/show-stores
put 755 usr/lib/replicator/pbx tools/manager/pbx/{serve,standby,setup,postgres,phones}
put 644 usr/lib/replicator/pbx tools/manager/pbx/{settings.sh,programs.sh,kamailio.cfg}
put 755 usr/lib/replicator/providers tools/manager/providers/*-ip
put 644 usr/lib/replicator/providers tools/manager/providers/*.sh
put 644 etc/replicator "$work/example.toml"
# The pages keep their folders, so that their links work.
put 644 usr/share/doc/replicator README.md CHANGELOG.md CONTRIBUTING.md
while read -r page; do put 644 "usr/share/doc/replicator/${page%/*}" "$page"; done < <(find docs -type f)
put 644 usr/share/replicator tools/packaging/monitoring/{alerts.yml,dashboard.json}

"$programs/pages" "$work/pages" > /dev/null
put 644 usr/share/man/man8 "$work"/pages/man/man8/repl{d,ctl,-fence}*
put 644 usr/share/man/man5 "$work"/pages/man/man5/*
ln -s repl-fence.8 "$tree/usr/share/man/man8/fence_repl.8"
for name in repld replctl repl-fence; do
    install -D -m 644 "$work/pages/completions/bash/$name.bash" "$tree/usr/share/bash-completion/completions/$name"
done
put 644 usr/share/zsh/vendor-completions "$work"/pages/completions/zsh/_repl{d,ctl,-fence}
put 644 usr/share/fish/vendor_completions.d "$work"/pages/completions/fish/repl{d,ctl,-fence}.fish

# Prints the license texts of all linked libraries, each text once. A library for which the MIT
# license is enough contributes only that one. Any other library contributes all its license files.
libraries() {
    local name version dir file files text
    local -A users=()
    cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" |
        grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4 > "$work/manifests"
    while read -r name version _; do
        dir=$(grep -F "/$name-${version#v}/Cargo.toml" "$work/manifests") || fail "no sources of $name"
        files=("${dir%/*}"/LICENSE-MIT)
        [ -e "${files[0]}" ] && ! grep -q '^license = .* AND ' "$dir" || files=("${dir%/*}"/LICENSE*)
        # Some crates name the Apache license without including its text.
        [ -e "${files[0]}" ] || ! grep -q '^license = .*Apache-2.0' "$dir" || files=(LICENSE-APACHE)
        grep -qE "Permission is hereby granted, free of charge|Apache License|Permission to use, copy, modify, and/or distribute|Redistribution and use in source" "${files[@]}" ||
            fail "$name has none of the licenses MIT, Apache, ISC and BSD"
        for file in "${files[@]}"; do
            text=$(tr -d '\r' < "$file")
            users[$text]+="${users[$text]:+, }$name ${version#v}"
        done
    done < <(cargo tree --locked -p nbd-server -p tools -e normal,no-proc-macro --prefix none | grep -vE '\(/|^$' | sort -u -k 1,2)
    [ ${#users[@]} != 0 ] || fail "cargo names no libraries"
    echo "These libraries are part of the programs, under the licenses that follow. So is the standard library of Rust, copyright The Rust Project"
    echo "Developers, under the MIT license: its text is that of the others."
    for text in "${!users[@]}"; do printf '\n--- %s\n\n%s\n' "${users[$text]}" "$text"; done | cat -s
}
libraries > "$work/libraries.txt"
put 644 usr/share/doc/replicator "$work/libraries.txt"

# --- The packages. The packaging tools' output is shown only if they fail.

quietly() { "$@" > "$work/log" 2>&1 || { cat "$work/log" >&2; fail "$1 failed; its messages are above"; }; }

# control FILE: prints a control file, with the maintainer's name
control() { awk '/^Maintainer: / && ENVIRON["MAINTAINER"] != "" { $0 = "Maintainer: " ENVIRON["MAINTAINER"] } 1' "$1"; }

make_deb() {
    mkdir "$work/deb"
    cp -r tools/packaging/debian "$tree" "$work/deb"
    control tools/packaging/debian/control > "$work/deb/debian/control"
    printf 'replicator (%s-1) unstable; urgency=medium\n\n  * CHANGELOG.md beside this file has what changed.\n\n -- %s  %s\n' \
        "$version" "$(sed -n 's/^Maintainer: //p' "$work/deb/debian/control")" "$(date -uR -d "@$seconds")" > "$work/deb/debian/changelog"
    # Build only the binary packages, without the extra files for an upload to Debian.
    (cd "$work/deb" && DEB_RULES_REQUIRES_ROOT=no quietly debian/rules binary)
    # The pattern also matches Ubuntu's debug packages, which end in .ddeb.
    made+=("$work"/replicator*deb)
}

make_rpm() {
    install -D -m 644 -t "$work/rpm/SOURCES" LICENSE-*
    quietly rpmbuild -bb --define "_topdir $work/rpm" --define "_rpmdir $work" --define "_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm" \
        --define "version $version" --define "tree $tree" tools/packaging/replicator.spec
    made+=("$work"/*.rpm)
}

# witness_deb ARCHITECTURE PROGRAM STRIP
witness_deb() {
    local tree=$work/witness-$1 file=repl-witness_$version-1_$1.deb
    put 755 usr/bin "$2"
    "$3" "$tree/usr/bin/repl-witness"
    put 644 usr/lib/systemd/system tools/packaging/witness/repl-witness.service
    put 644 usr/share/man/man8 "$work"/pages/man/man8/repl-witness*
    gzip -9n "$tree"/usr/share/man/man8/*
    install -D -m 644 "$work/pages/completions/bash/repl-witness.bash" "$tree/usr/share/bash-completion/completions/repl-witness"
    put 644 usr/share/doc/repl-witness docs/guides/witness.md tools/packaging/debian/copyright "$work/libraries.txt"
    install -D -m 755 tools/packaging/witness/postinst "$tree/DEBIAN/postinst"
    control tools/packaging/witness/control | sed "s/@VERSION@/$version-1/; s/@ARCHITECTURE@/$1/" > "$tree/DEBIAN/control"
    quietly dpkg-deb --root-owner-group --build "$tree" "$work/$file"
    rm -f "$out"/repl-witness_*_"$1".deb
    made+=("$work/$file")
}

make_witness() { witness_deb "$(dpkg --print-architecture)" "$programs/repl-witness" strip; }

make_witness-arm64() {
    local triple=aarch64-unknown-linux-gnu
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc cargo build --locked --release --target $triple -p nbd-server --bin repl-witness ||
        fail "the build for arm64 failed; it needs: rustup target add $triple"
    witness_deb arm64 "$target/$triple/release/repl-witness" aarch64-linux-gnu-strip
}

made=()
for kind in "${kinds[@]}"; do
    "make_$kind"
    # Remove the packages of earlier commits.
    rm -f "$out"/replicator*"$kind"
done
for file in "${made[@]}"; do
    mv "$file" "$out/"
    echo "$out/${file##*/}"
done
(cd "$out" && sha256sum repl* > SHA256SUMS)
