#!/usr/bin/env bash
# Makes the certificates of TestHandshakes in the current directory, with openssl and cfssl: NAME.pem, NAME.key, and
# trusted.pem with all trusted ones. Prints for each whether etcd accepts it from a client, and from a server.
set -euo pipefail
address=subjectAltName=IP:127.0.0.1
ca="basicConstraints=critical,CA:TRUE keyUsage=keyCertSign"

# issue NAME ISSUER EXTENSIONS [OPTION...]: self-signed if the issuer is "-". KEY has the options of the key.
issue() {
  local name="$1" issuer="$2" options=(-CA "$2.pem" -CAkey "$2.key" -CAcreateserial)
  [[ "$issuer" != - ]] || options=(-signkey "$name.key")
  tr ' ' '\n' <<<"$3" >"$name.ext"
  [[ -z "$3" ]] || options+=(-extfile "$name.ext")
  # shellcheck disable=SC2086
  openssl req -new -nodes -newkey ${KEY:-ec -pkeyopt ec_paramgen_curve:P-256} -keyout "$name.key" -subj "/CN=$name" -out "$name.csr"
  openssl x509 -req -in "$name.csr" -days 2 "${options[@]}" "${@:4}" -out "$name.pem"
  # Intermediate CAs are shown with the certificate.
  [[ "$issuer" != sub-* ]] || cat "$issuer.pem" >>"$name.pem"
}
trust() { issue "$@" && cat "$1.pem" >>trusted.pem; }
# row CLIENT SERVER NAME ISSUER EXTENSIONS [OPTION...]
row() { issue "${@:3}" && echo "$3 $1 $2"; }

trust ca - "$ca"
issue member ca "$address"
row yes yes ordinary ca "$address extendedKeyUsage=serverAuth,clientAuth"
row yes no without-extensions ca ""
row yes yes ca-flag ca "$address basicConstraints=critical,CA:TRUE"
row yes yes any-purpose ca "$address extendedKeyUsage=anyExtendedKeyUsage"
row yes yes critical-policy ca "$address certificatePolicies=critical,1.2.3.4"
row yes yes uuid-policy ca "$address certificatePolicies=2.25.329800735698586629295641978511506172918"
row yes yes spiffe ca "$address,URI:spiffe://example/etcd,DNS:*.etcd,email:a@example"
row yes yes serial-0 ca "$address" -set_serial 0
row yes yes long-serial ca "$address" -set_serial "0x$(printf '7f%.0s' {1..30})"
row no no negative-serial ca "$address" -set_serial -5
row yes no clients-only ca "$address extendedKeyUsage=clientAuth"
row no yes servers-only ca "$address extendedKeyUsage=serverAuth"
row no no expired ca "$address" -days -1
row no no sha1 ca "$address" -sha1
row no no unknown-critical ca "$address 1.2.3.4=critical,ASN1:NULL"
KEY=ed25519 row yes yes ed25519 ca "$address"
KEY="ec -pkeyopt ec_paramgen_curve:P-384" row yes yes p384 ca "$address" -sha512
KEY="ec -pkeyopt ec_paramgen_curve:P-521" row yes yes p521 ca "$address"
KEY=rsa:1024 row etcd etcd rsa-1024 ca "$address"
row no no untrusted - "$address"

KEY=rsa:2048 trust rsa-ca - "$ca"
KEY=rsa:2048 row yes yes rsa rsa-ca "$address"
row yes yes pss rsa-ca "$address" -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
row no no pss-long-salt rsa-ca "$address" -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max

trust pinned - "$address basicConstraints=CA:FALSE"
echo pinned yes yes
row no no by-pinned pinned "$address"
trust old-ca - "$ca" -days -1
row no no by-expired-ca old-ca "$address"
trust web-ca - "$ca extendedKeyUsage=serverAuth"
row no yes by-web-ca web-ca "$address"
trust named-ca - "$ca nameConstraints=critical,permitted;DNS:etcd"
row yes yes permitted-name named-ca "$address,DNS:m1.etcd"
row no no other-name named-ca "$address,DNS:m1.example"

issue sub-ca ca "$ca"
row yes yes by-intermediate sub-ca "$address"
issue sub-unfit ca "basicConstraints=critical,CA:TRUE keyUsage=digitalSignature"
row no no by-unfit-intermediate sub-unfit "$address"
trust flat-ca - "basicConstraints=critical,CA:TRUE,pathlen:0"
issue sub-deep flat-ca "$ca"
row no no too-deep sub-deep "$address"

# cfssl, with the profiles of etcd's guides.
request() { echo '{"CN":"'"$1"'","hosts":["127.0.0.1"],"key":{"algo":"'"$2"'","size":'"$3"'},"names":[{"O":"etcd","L":"Zürich"}]}'; }
profile() { echo '{"expiry":"48h","usages":["signing","key encipherment",'"$1"']}'; }
echo '{"signing":{"default":{"expiry":"48h"},"profiles":{"peer":'"$(profile '"server auth","client auth"')"',
  "server":'"$(profile '"server auth"')"',"client":'"$(profile '"client auth"')"'}}}' >profiles.json
request cfssl-ca rsa 2048 | cfssl gencert -initca - | cfssljson -bare cfssl-ca
cat cfssl-ca.pem >>trusted.pem
while read -r name algorithm size expected; do
  request "$name" "$algorithm" "$size" |
    cfssl gencert -ca cfssl-ca.pem -ca-key cfssl-ca-key.pem -config profiles.json -profile "$name" - | cfssljson -bare "cfssl-$name"
  mv "cfssl-$name-key.pem" "cfssl-$name.key"
  echo "cfssl-$name $expected"
done <<'ROWS'
peer ecdsa 256 yes yes
server rsa 2048 no yes
client ecdsa 384 yes no
ROWS
