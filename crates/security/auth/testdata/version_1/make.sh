#!/bin/sh
# Regenerates the X.509 version 1 certificates in this directory. Needs OpenSSL 3.0 or 3.1, whose `x509 -req` creates
# that version.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for name in ca other-ca node; do
  openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$work/$name.key"
done

# The three CAs have the same name. The constrained one also has the key of the real one.
create_ca() { # KEY FILE OPTIONS..
  key=$1
  file=$2
  shift 2
  openssl req -x509 -key "$work/$key.key" -out "$file" -subj '/CN=Test CA' -days 36500 "$@"
}
create_ca ca ca.pem
create_ca ca constrained-ca.pem -addext 'nameConstraints=critical,permitted;DNS:example.com'
create_ca other-ca "$work/other-ca.pem"

create_keystore() { # FILE CA_FILE CA_KEY OPTIONS..
  file=$1
  ca_file=$2
  ca_key=$3
  shift 3
  cp "$work/node.key" "$file"
  openssl req -new -key "$work/node.key" -subj /CN=localhost |
    openssl x509 -req -CA "$ca_file" -CAkey "$work/$ca_key.key" "$@" >>"$file"
  chmod 644 "$file"
}
create_keystore node.pem ca.pem ca -days 36500
create_keystore expired.pem ca.pem ca -days -1
create_keystore sha1.pem ca.pem ca -days 36500 -sha1
create_keystore other-issuer.pem "$work/other-ca.pem" other-ca -days 36500
