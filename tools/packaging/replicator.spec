# tools/packaging/package.sh builds this spec. It defines the version, and the tree with all files in place.
Name: replicator
Version: %{version}
Release: 1
Summary: Replicated disk in userspace, for clusters of two or three hosts
License: MIT OR Apache-2.0
Requires(post): /usr/sbin/groupadd
Recommends: nbd
Recommends: nbdfuse
Recommends: fuse3
Recommends: e2fsprogs
Recommends: rsync

%debug_package

%description
repld is an NBD server whose writes are durable in a journal here and on other
hosts before they are acknowledged. When the active host is lost, another one
is promoted and has every acknowledged byte.

replctl is the operator's command, repl-fence the fencing helper, also as the
fence agent fence_repl; resource agents for Pacemaker are included.

%install
# The licenses must be in the build directory, whose path depends on the version of rpm.
cp -p %{_sourcedir}/LICENSE-* .
cp -a %{tree}/. %{buildroot}
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions

%post
groupadd --system --force replicator-monitor
if [ "$1" -gt 1 ]; then
    echo 'replicator: running programs are not replaced. Run "replctl check" for the remaining steps of this update.'
fi

%preun
if [ "$1" -eq 0 ]; then
    /usr/lib/replicator/show-stores
fi

%files
%license LICENSE-MIT LICENSE-APACHE
%dir /etc/replicator
%config(noreplace) /etc/replicator/example.toml
/usr/sbin/*
/usr/lib/systemd/system/*
/usr/lib/ocf/resource.d/replicator
/usr/lib/replicator
/usr/share/bash-completion/completions/*
/usr/share/zsh/site-functions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/replicator
%doc /usr/share/doc/replicator
%doc /usr/share/man/man5/*
%doc /usr/share/man/man8/*
