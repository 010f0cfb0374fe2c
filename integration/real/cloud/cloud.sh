#!/bin/bash
# Follows docs/guides/cloud.md with real Asterisk, aws and hcloud, against the test's own provider.
# A phone outside must have audio again after each fault.
#
#   cloud.sh                  every step of steps.sh
#   cloud.sh power late ...   only these steps
#   cloud.sh by-hand          only boots the site, and keeps it until Ctrl-C or SIGTERM
. "$(dirname "$0")/../lib.sh"
. "$here/cloud/cloud-site.sh"
. "$here/cloud/steps.sh"

steps=(programs power move expired down late slow throttle)
[ $# != 0 ] || set -- "${steps[@]}"
[ "$*" = by-hand ] || check_names "${steps[*]}" "$@"
start_cloud

if [ "$1" = by-hand ]; then
    printf '#!/bin/bash\nexec 9<&0\n. %q\nbin=%q T=%q\n. %q\n. %q\n"$@" <&9\n' \
        "$here/lib.sh" "$bin" "$T" "$here"/cloud/{cloud-site,steps}.sh | install /dev/stdin "$T/site"
    cat << END
The site is up: pbx-a is 10.1.1.10, pbx-b 10.1.2.10, pbx-w 203.0.113.5, the Elastic IP $address.
Both hosts have /etc/replicator/provider.env for the test's provider. Keep its lines.
  $T/site on pbx-a 'COMMAND'
  $T/site power_off pbx-a   (or power_on)
  $T/site start_phone       (writes call.log there)
  $T/site fault down        (or mend; provider.py lists the faults, and writes provider.log)
  $T/site follow_guide      (does the whole setup)
  kill $$                   (removes the site)
END
    while sleep 1; do :; done
fi

follow_guide
for step in "$@"; do
    say "$step"
    "step_$step"
done
! grep -q 'Disassociate\|[Uu]nassign' "$T/provider.log" || die "a host has released the address"
say "cloud done"
