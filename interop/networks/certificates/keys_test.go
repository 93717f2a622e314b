package certificates

import (
	"crypto"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"math/big"
)

// A key is what a certificate says about its key, and what signs in its name. For unusable keys the two differ.
type key struct {
	info   []byte
	signer crypto.Signer
}

// makeKeys returns fast keys for most certificates, and keys of every other kind.
func makeKeys() (usual, others []key) {
	of := func(signer crypto.Signer) key { return key{must(x509.MarshalPKIXPublicKey(signer.Public())), signer} }
	curve := func(curve elliptic.Curve) key { return of(must(ecdsa.GenerateKey(curve, rand.Reader))) }
	for range 32 {
		usual = append(usual, curve(elliptic.P256()))
	}
	_, edwards, _ := ed25519.GenerateKey(rand.Reader)
	others = []key{of(edwards), curve(elliptic.P224()), curve(elliptic.P384()), curve(elliptic.P521())}
	for _, bits := range []int{1024, 2047, 2048, 2048, 2048, 2049, 3072} {
		others = append(others, of(must(rsa.GenerateKey(rand.Reader, bits))))
	}
	power := func(bits uint) *big.Int {
		return new(big.Int).Add(new(big.Int).Lsh(big.NewInt(1), bits-1), big.NewInt(1))
	}
	for _, public := range []any{
		must(ecdh.X25519().GenerateKey(rand.Reader)).PublicKey(),
		&rsa.PublicKey{N: power(8192), E: 3},
		&rsa.PublicKey{N: power(8193), E: 65537},
		&rsa.PublicKey{N: power(2048), E: 1<<32 + 1},
	} {
		others = append(others, key{must(x509.MarshalPKIXPublicKey(public)), usual[0].signer})
	}
	public := usual[0].signer.Public().(*ecdsa.PublicKey)
	point := must(public.Bytes())
	compressed := append([]byte{2 + point[64]&1}, point[1:33]...)
	return usual, append(others,
		key{sequence(children(usual[0].info)[0], bitString(compressed)), usual[0].signer},
		key{sequence(sequence(oid(1, 2, 3)), bitString(point)), usual[0].signer})
}

var hashNumbers = map[crypto.Hash]struct{ rsa, ecdsa, own int }{
	crypto.SHA224: {14, 1, 4}, crypto.SHA256: {11, 2, 1}, crypto.SHA384: {12, 3, 2}, crypto.SHA512: {13, 4, 3}, crypto.SHA1: {5, 0, 9},
}

// algorithm chooses how signer signs. It returns the identifier, and the options that go with it.
func (g *generator) algorithm(signer crypto.Signer) ([]byte, crypto.SignerOpts) {
	hash := vary(g, crypto.SHA256, crypto.SHA384, crypto.SHA512, crypto.SHA384, crypto.SHA512, crypto.SHA224, crypto.SHA1)
	numbers := hashNumbers[hash]
	switch signer.(type) {
	case ed25519.PrivateKey:
		return sequence(oid(1, 3, 101, 112), vary(g, nil, null)), crypto.Hash(0)
	case *ecdsa.PrivateKey:
		if hash == crypto.SHA1 {
			return sequence(oid(1, 2, 840, 10045, 4, 1)), hash
		}
		return sequence(oid(1, 2, 840, 10045, 4, 3, numbers.ecdsa), vary(g, nil, null)), hash
	}
	if g.IntN(2) == 0 || hash == crypto.SHA512 && signer.Public().(*rsa.PublicKey).Size() < 256 {
		return sequence(oid(1, 2, 840, 113549, 1, 1, numbers.rsa), pick(g, null, null, nil, integer(1))), hash
	}
	named := func() []byte {
		return sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, vary(g, numbers.own, 1, 2)), pick(g, null, nil))
	}
	salt := vary(g, hash.Size(), 20, 32)
	parameters := sequence(
		element(0xa0, named()),
		element(0xa1, sequence(oid(1, 2, 840, 113549, 1, 1, vary(g, 8, 9)), named())),
		element(0xa2, integer(salt)),
		vary(g, nil, element(0xa3, integer(1)), element(0xa3, integer(2))))
	return sequence(oid(1, 2, 840, 113549, 1, 1, 10), parameters), &rsa.PSSOptions{Hash: hash, SaltLength: vary(g, salt, 20)}
}
