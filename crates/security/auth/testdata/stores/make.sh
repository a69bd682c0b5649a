#!/bin/sh
# Regenerates the key stores in this directory with keytool (Java 17 or newer) and openssl 3.
set -eu
cd "$(dirname "$0")"
rm -f ./*.p12 ./*.jks ./*.pem
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$work/ca.key" -out ca.pem \
  -subj '/CN=Test CA' -days 36500 2>/dev/null
openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$work/node.key" -out "$work/node.csr" \
  -subj '/O=Thalweg/CN=node' 2>/dev/null
printf 'subjectAltName=DNS:localhost,IP:127.0.0.1\n' >"$work/extensions"
openssl x509 -req -extfile "$work/extensions" -in "$work/node.csr" -CA ca.pem -CAkey "$work/ca.key" -CAcreateserial -CAserial "$work/serial" \
  -out "$work/node.crt" -days 36500 2>/dev/null
openssl pkcs8 -topk8 -in "$work/node.key" -passout pass:secret -out node.pem
openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in "$work/node.key" -passout pass:secret -out node-3des.pem
cat "$work/node.crt" ca.pem | tee -a node.pem >>node-3des.pem
openssl pkcs12 -export -inkey "$work/node.key" -in "$work/node.crt" -certfile ca.pem -name node \
  -passout pass:secret -out node-openssl.p12
convert() { # FILE TYPE OPTIONS..
  file=$1 type=$2; shift 2
  keytool "$@" -importkeystore -noprompt -srckeystore node-openssl.p12 -srcstorepass secret \
    -destkeystore "$file" -deststoretype "$type" -deststorepass secret 2>/dev/null
}
convert node.p12 PKCS12
convert node-java8.p12 PKCS12 -J-Dkeystore.pkcs12.legacy
convert node.jks JKS
for type in p12 jks; do
  keytool -importcert -noprompt -alias ca -file ca.pem -keystore "trust.$type" -storepass secret \
    -storetype "$([ $type = p12 ] && echo PKCS12 || echo JKS)" 2>/dev/null
done
# The keys that keytool generates itself do not contain their public key.
keytool -genkeypair -keyalg EC -groupname secp256r1 -dname CN=node -validity 36500 -keystore p256.jks \
  -storetype JKS -storepass secret -keypass secret 2>/dev/null
keytool -genkeypair -keyalg EC -groupname secp384r1 -dname CN=node -validity 36500 -keystore p384.p12 \
  -storetype PKCS12 -storepass secret 2>/dev/null
openssl pkcs12 -export -nokeys -certpbe NONE -in ca.pem -passout pass:secret -out trust-clear.p12
# keytool cannot give a key its own password, but Java's API can.
cat >"$work/Two.java" <<'JAVA'
import java.io.*;
import java.security.KeyStore;

class Two {
  public static void main(String[] args) throws Exception {
    char[] password = "secret".toCharArray();
    KeyStore store = KeyStore.getInstance(new File("node.p12"), password);
    store.setKeyEntry("node", store.getKey("node", password), "other".toCharArray(), store.getCertificateChain("node"));
    store.store(new FileOutputStream("node-two-passwords.p12"), password);
  }
}
JAVA
java "$work/Two.java"
