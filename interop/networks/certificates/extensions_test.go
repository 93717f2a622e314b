package certificates

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
)

var (
	hosts = []string{"m1.etcd", "M1.Etcd", "m1.etcd.", "etcd", "a.m1.etcd", "m2.etcd", "m1.etcd.svc", "*.etcd", "m_1.etcd", "-m.etcd", "m1..etcd",
		".etcd", "*", ".", "10.0.0.1", "10.1.0.1", "fd00::1", "[fd00::1]", "[10.0.0.1]", "::ffff:10.0.0.1", "010.0.0.1"}
	dnsNames = append([]string{"", "*.etcd", "*.ETCD", "*.etcd.", "*.*.etcd", "m*.etcd", "*m.etcd", "m1.*", "*.m1.etcd", "*.etcd.svc", "myetcd", "a b.etcd"}, hosts...)
	domains  = []string{"etcd", "etcd", "ETCD", ".etcd", "m1.etcd", "m2.etcd", ".m1.etcd", "tcd", "svc", "etcd.svc", "*.etcd", ""}
	emails   = []string{"a@etcd", "A@etcd", "a@ETCD", "a.b+c@m1.etcd", "a@other", "a@*.etcd"}
	// plainURIs have to be accepted as Go accepts them.
	plainURIs = []string{"spiffe://etcd/ns/a", "spiffe://M1.etcd", "https://u:p@m1.etcd:2379/a%20b?c#d", "https://other", "https://10.0.0.1", "https://[fd00::1]:1",
		"urn:uuid:1", "file:///a", "name", "//m1.etcd", "", "https://m1.etcd:", "https://*.etcd"}
	oddURIs = []string{"https://m1.etcd.", "https://m1.etcd.:1", "https://a b", "https://etcd:x", "https://etcd:1:2", "https://etcd/%zz", "https://etcd?%zz", ":a", "1a:b",
		"a/b:c", "https://[etcd]", "https://[10.0.0.1]", "https://[fd00::1%25e]", "https://fd00::1", "https://%65tcd", "https://u u@etcd", "https://a..etcd", "a\n", "https://etcd/ü", "https://:1", "*"}
	addresses = []string{"10.0.0.1", "10.0.0.1", "10.1.0.1", "10.200.0.1", "127.0.0.1", "fd00::1", "::1"}
	ranges    = []string{"10.0.0.0/8", "10.0.0.0/8", "10.0.0.0/16", "10.1.0.0/16", "10.0.0.1/32", "0.0.0.0/0", "127.0.0.0/8", "fd00::/8", "::/0"}
	oddRanges = []string{"10.5.0.0/8", "10.0.255.255/8", "127.0.0.1/8", "::ffff:10.0.0.0/104", "::ffff:0.0.0.0/0", "fd00::5/16"}
)

// extensions returns those of a certificate with depth others below it.
func (g *generator) extensions(depth int, host string) (all [][]byte) {
	add := func(isUsual bool, id []byte, isCritical bool, value func() []byte) {
		if vary(g, isUsual, !isUsual) {
			flag := map[bool][]byte{true: yes}[isCritical]
			all = append(all, g.damaged(sequence(id, vary(g, flag, yes, yes, no, nil), element(4, g.damaged(value())))))
		}
	}
	standard := func(number int) []byte { return oid(2, 5, 29, number) }
	isCA, half := depth > 0, func() bool { return g.IntN(2) == 0 }
	uri := text(0x86, "http://ca.example/a")

	add(isCA || half(), standard(19), true, func() []byte {
		flag := map[bool][]byte{true: yes}[isCA]
		length := pick(g, nil, nil, nil, nil, integer(max(depth-1, 0)), integer(g.IntN(4)))
		return sequence(vary(g, flag, yes, no, nil, []byte{1, 1, 1}), vary(g, length, integer(0), integer(1), integer(-1), integer(1<<62)))
	})
	add(half(), standard(15), true, func() []byte {
		usual := map[bool]string{true: "\x01\x06", false: "\x05\xa0"}[isCA]
		return text(3, vary(g, usual, "\x02\x04", "\x07\x80", "\x01\x02", "\x00", "\x00\x00", "\x07\x00\x80", "\x06\x00\x40", "\x03\x04", "\x08\x00"))
	})
	add(g.IntN(3) == 0, standard(37), false, func() []byte {
		purpose := func(number int) []byte { return oid(1, 3, 6, 1, 5, 5, 7, 3, number) }
		other := func() []byte {
			return pick(g, purpose(1), purpose(2), purpose(3), oid(2, 5, 29, 37, 0), oid(1, 3, 6, 1, 4, 1, 311, 10, 3, 3), vary(g, oid(1, 2, 3), oid(1, 2, 1<<40)))
		}
		return pick(g, sequence(purpose(1), purpose(2)), sequence(purpose(2), purpose(1)), sequence(g.several(3, other)))
	})
	add(depth == 0 && (host != "" || half()) || g.theme == nameConstraints && half(), standard(17), false, func() []byte {
		if g.theme == hostNames {
			return sequence(g.several(6, func() []byte { return pick(g, text(0x82, pick(g, dnsNames...)), g.alternativeName()) }))
		}
		if g.theme == nameConstraints && host == "" {
			return sequence(g.several(2, g.alternativeName))
		}
		return sequence(text(0x82, "m1.etcd"), text(0x87, "\x0a\x00\x00\x01"), pick(g, nil, nil, g.alternativeName()))
	})
	add(isCA && g.theme == nameConstraints && g.IntN(3) > 0, standard(30), half(), func() []byte {
		permitted, excluded := element(0xa0, g.several(5, g.subtree)), element(0xa1, g.several(2, g.subtree))
		return vary(g, pick(g, sequence(permitted), sequence(excluded), sequence(permitted, excluded)), empty, sequence(excluded, permitted))
	})

	isPolicy := g.theme == policies
	anyPolicy, uuid := oid(2, 5, 29, 32, 0), element(6, []byte{0x69}, bytes.Repeat([]byte{0x81}, 18), []byte{1})
	known := [][]byte{oid(1, 2, 1), oid(1, 2, 2), uuid}
	count := func() []byte { return integer(vary(g, pick(g, 0, 0, 1, 2, 3), -1, 1<<40)) }
	add(isPolicy && g.IntN(10) > 0, standard(32), half(), func() []byte {
		list := slices.DeleteFunc(append([][]byte{anyPolicy}, known...), func([]byte) bool { return g.IntN(5) < 3 })
		for at, id := range list {
			list[at] = sequence(vary(g, id, known[0]), vary(g, nil, sequence(sequence(oid(1, 3, 6, 1, 5, 5, 7, 2, 1), text(0x16, "a")))))
		}
		return sequence(list...)
	})
	add(isPolicy && half(), standard(33), half(), func() []byte {
		policy := func() []byte { return vary(g, pick(g, known...), anyPolicy) }
		return sequence(g.several(3, func() []byte { return sequence(policy(), policy()) }))
	})
	add(isPolicy && g.IntN(3) > 0, standard(36), half(), func() []byte {
		return sequence(pick(g, nil, retagged(0x80, count()), retagged(0x80, count())), pick(g, nil, retagged(0x81, count())))
	})
	add(isPolicy && g.IntN(3) == 0, standard(54), half(), count)

	add(half(), standard(14), false, func() []byte { return text(4, pick(g, "a", "b", "")) })
	add(half(), standard(35), false, func() []byte {
		return sequence(pick(g, nil, text(0x80, "a"), text(0x80, "b")), pick(g, nil, text(0x82, "\x01")))
	})
	add(g.IntN(4) == 0, standard(31), false, func() []byte {
		return sequence(sequence(vary(g, element(0xa0, element(0xa0, uri, uri)), nil, element(0xa0, element(0xa1, empty)), text(0x81, "\x00"))))
	})
	add(g.IntN(4) == 0, oid(1, 3, 6, 1, 5, 5, 7, 1, 1), false, func() []byte {
		return sequence(sequence(oid(1, 3, 6, 1, 5, 5, 7, 48, pick(g, 1, 2, 9)), vary(g, uri, nil, text(0x82, "a"))))
	})
	add(g.IntN(4) == 0, pick(g, standard(18), standard(9), oid(1, 2, 3), oid(2, 16, 840, 1, 113730, 1, 13)), false, func() []byte { return null })
	if len(all) > 0 && g.rarely() {
		all = append(all, pick(g, all...))
	}
	g.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func (g *generator) alternativeName() []byte {
	address := netip.MustParseAddr(vary(g, pick(g, addresses...), "::ffff:10.0.0.1"))
	return pick(g,
		text(0x82, pick(g, "m1.etcd", "*.etcd", pick(g, dnsNames...))),
		element(0x87, address.AsSlice()),
		text(0x81, g.email()),
		text(0x86, pick(g, pick(g, plainURIs...), pick(g, plainURIs...), vary(g, "name", oddURIs...), pick(g, slices.Concat(plainURIs, oddURIs)...))),
		vary(g, text(0x82, "etcd"), text(0x82, "ü"), text(0x87, "12345"), element(0xa4, empty), element(0xa0, oid(1, 2, 3)), text(0x88, "*")))
}

func (g *generator) email() string {
	return vary(g, pick(g, emails...), `"a"@etcd`, `\a@etcd`, "a", "a@", "@etcd", "a..b@etcd", "a@b@etcd", "a@.etcd", "a@etcd.", "a b@etcd")
}

func (g *generator) subtree() []byte {
	domain := vary(g, pick(g, domains...), ".", "etcd.", "..etcd", "a b", "ü", "10.0.0.1")
	prefix := netip.MustParsePrefix(pick(g, pick(g, ranges...), pick(g, ranges...), pick(g, ranges...), pick(g, oddRanges...)))
	mask := vary(g, []byte(net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())), []byte{255, 0, 255, 0}, nil)
	base := pick(g, text(0x82, domain), text(0x82, domain), element(0x87, prefix.Addr().AsSlice(), mask), text(0x81, pick(g, domain, g.email())), text(0x86, domain))
	return sequence(vary(g, base, element(0xa4, g.name("level 0")), text(0x88, "*")), vary(g, nil, text(0x80, "\x01")))
}
