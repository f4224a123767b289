#!/bin/bash
# Makes the certificates that rcgen cannot. Each file has a certificate and its key. Needs OpenSSL 3.0 or 3.1.
set -euo pipefail
cd "$(dirname "$0")"

# request CURVE NAME ARGUMENT...
request() {
  openssl req -config /dev/null -nodes -newkey ec -pkeyopt "ec_paramgen_curve:$1" -subj "/CN=$2" -keyout "$2.pem" "${@:3}"
}
valid=(-days 36500)
leaf=(-x509 "${valid[@]}" -CA p521-ca.pem -addext subjectAltName=DNS:web)

request P-521 p521-ca -x509 "${valid[@]}" -addext basicConstraints=critical,CA:TRUE >>p521-ca.pem
request P-521 p521-sha512 "${leaf[@]}" -sha512 >>p521-sha512.pem
request P-256 p256-sha256 "${leaf[@]}" -sha256 >>p256-sha256.pem
request P-256 version-1 -new -out request.csr
openssl x509 -req -in request.csr "${valid[@]}" -CA p521-ca.pem -sha384 >>version-1.pem
rm request.csr

# Signed with SHA-512 on another curve than P-521, and with a private key that does not include the public one.
request P-384 p384-ca -x509 "${valid[@]}" -addext basicConstraints=critical,CA:TRUE >>p384-ca.pem
certificate=$(request P-256 bare-key "${leaf[@]/p521/p384}" -sha512)
key=$(openssl ec -in bare-key.pem -no_public)
printf '%s\n' "$key" "$certificate" >bare-key.pem
