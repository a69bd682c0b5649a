#!/bin/sh
# Creates kafka.keytab, for tests that load a Kerberos config but need no KDC. Needs ktutil (Debian: krb5-user).
set -eu
cd "$(dirname "$0")"
rm -f kafka.keytab
ktutil <<'END'
addent -password -p kafka/localhost@EXAMPLE.COM -k 1 -e aes256-cts-hmac-sha1-96
secret
wkt kafka.keytab
END
