# shellcheck shell=bash disable=SC2154,SC2034
# The admin's login shell on the other host is no POSIX shell.
spoils_site
for shell in tcsh fish; do
    offer_package $shell "$standby"
    run "$standby" "for deb in $shell/*.deb; do dpkg --fsys-tarfile \$deb | tar -xC / --keep-directory-symlink --skip-old-files; done &&
        usermod -s /usr/bin/$shell root"
    run "$active" "echo '# $shell' >> $file && replctl adjust --all --yes"
    have_the_config "$standby"
done
