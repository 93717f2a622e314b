package certificates

import (
	"bytes"
	"encoding/asn1"
	"math/big"
)

// Certificates are encoded by hand, because crypto/x509 refuses to write most of what has to be tried.

func element(tag byte, parts ...[]byte) []byte {
	content := bytes.Join(parts, nil)
	length := big.NewInt(int64(len(content))).Bytes()
	switch {
	case len(content) == 0:
		length = []byte{0}
	case len(content) >= 0x80:
		length = append([]byte{0x80 | byte(len(length))}, length...)
	}
	return bytes.Join([][]byte{{tag}, length, content}, nil)
}

func sequence(parts ...[]byte) []byte { return element(0x30, parts...) }

func text(tag byte, value string) []byte { return element(tag, []byte(value)) }

func oid(numbers ...int) []byte { return must(asn1.Marshal(asn1.ObjectIdentifier(numbers))) }

func integer(value int) []byte { return must(asn1.Marshal(value)) }

func bitString(value []byte) []byte { return element(3, []byte{0}, value) }

// retagged returns an element with another tag.
func retagged(tag byte, der []byte) []byte { return append([]byte{tag}, der[1:]...) }

var (
	null  = []byte{5, 0}
	yes   = []byte{1, 1, 0xff}
	no    = []byte{1, 1, 0}
	empty = sequence()
)

// children returns the elements inside an element, or nothing if there are none or it is malformed.
func children(der []byte) (found [][]byte) {
	var outer, inner asn1.RawValue
	if _, err := asn1.Unmarshal(der, &outer); err != nil || !outer.IsCompound {
		return nil
	}
	for rest := outer.Bytes; len(rest) > 0; found = append(found, inner.FullBytes) {
		var err error
		if rest, err = asn1.Unmarshal(rest, &inner); err != nil {
			return nil
		}
	}
	return found
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
