# shellcheck shell=bash disable=SC2154
# The database's log has neither holes nor reserved space on the volume, and its tables have no holes.
log_is_written_out "$active"
run "$active" "find $mariadb_data '(' -name 'ibdata*' -o -name '*.ibd' ')' -printf '%S %p\n' > tables && test -s tables && ! grep '^0' tables"
