package certificates

import (
	"bytes"
	"crypto"
	cryptorand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// now is the time of all checks. The Rust side has the same.
var now = time.Unix(1_800_000_000, 0).UTC()

// A chain is one case: what one side trusts, and what the other shows to it as the server host, or as a client.
type chain struct {
	host           string
	trusted, shown [][]byte
}

// A generator makes one chain. It starts from a valid one, and departs from it in each choice with the chance noise.
type generator struct {
	*rand.Rand
	usualKeys, otherKeys []key
	noise                float64
	// Rules that connect several certificates would rarely be reached by noise, so some chains are about one of them.
	theme theme
}

type theme int

const (
	plain theme = iota
	keyKinds
	hostNames
	nameConstraints
	policies
	encodings
	themes
)

type identity struct {
	name []byte
	key  key
}

func (g *generator) rarely() bool { return g.Float64() < g.noise }

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func vary[T any](g *generator, usual T, others ...T) T {
	if g.rarely() {
		return pick(g, others...)
	}
	return usual
}

// several returns up to max results of one.
func (g *generator) several(max int, one func() []byte) (all []byte) {
	for range vary(g, 1+g.IntN(max), 0) {
		all = append(all, one()...)
	}
	return all
}

func (g *generator) chain() (c chain) {
	g.noise, g.theme = pick(g, 0.002, 0.01, 0.02, 0.05), theme(g.IntN(int(themes)))
	if g.IntN(2) == 0 {
		c.host = vary(g, pick(g, "m1.etcd", "10.0.0.1"), hosts...)
	}
	if g.theme == hostNames {
		c.host = pick(g, hosts...)
	}
	length := pick(g, 1, 2, 2, 3, 3, 4, 4)
	if g.theme == policies {
		length = pick(g, 2, 3, 4, 4, 4)
	}
	// From the leaf to the root.
	var line []identity
	for depth := range length {
		own := identity{g.name(fmt.Sprint("level ", depth)), vary(g, pick(g, g.usualKeys...), g.otherKeys...)}
		if g.theme == keyKinds && g.IntN(2) == 0 {
			own.key = pick(g, g.otherKeys...)
		}
		if depth > 0 {
			below := line[depth-1]
			own = vary(g, own, below, identity{below.name, own.key}, identity{own.name, below.key})
			if g.theme == policies && g.IntN(5) == 0 {
				own.name = below.name
			}
		}
		line = append(line, own)
	}
	stranger := identity{g.name("stranger"), pick(g, g.usualKeys...)}
	for depth, own := range line {
		issuer := line[min(depth+1, length-1)]
		issuer = vary(g, issuer, stranger, identity{issuer.name, stranger.key}, identity{g.name("level 1"), issuer.key})
		versions := [][]byte{g.certificate(own, issuer, depth, c.host)}
		// A CA that was issued again, by its own issuer or by one below it, gives several chains and loops.
		for depth > 0 && g.IntN(8) == 0 {
			versions = append(versions, g.certificate(own, pick(g, issuer, issuer, pick(g, line...)), depth, c.host))
		}
		isRoot := depth == length-1
		if vary(g, isRoot, true, false) {
			c.trusted = append(c.trusted, versions...)
		}
		if depth == 0 || vary(g, !isRoot || g.IntN(3) == 0, true, false) {
			c.shown = append(c.shown, versions...)
		}
	}
	if g.rarely() {
		c.shown = append(c.shown, pick(g, c.shown[0], pick(g, c.shown...), g.certificate(stranger, stranger, 1, "")))
	}
	others := c.shown[1:]
	g.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	return c
}

// certificate makes one with depth certificates below it.
func (g *generator) certificate(own, issuer identity, depth int, host string) []byte {
	algorithm, options := g.algorithm(issuer.key.signer)
	version := func(number int) []byte { return element(0xa0, integer(number)) }
	serial := func(digits ...byte) []byte { return element(2, digits) }
	fields := [][]byte{
		vary(g, version(2), nil, nil, nil, version(0), version(1), version(3), version(-1)),
		vary(g, integer(1+g.IntN(1<<40)), integer(0), integer(-5), serial(), serial(0, 1), serial(0, 0x80), serial(bytes.Repeat([]byte{7}, 40)...)),
		algorithm,
		issuer.name,
		sequence(g.time(-1), g.time(1)),
		own.name,
		own.key.info,
		vary(g, nil, text(0x81, "\x00a"), text(0x82, "\x00b"), text(0x81, "\x00a")[:3]),
	}
	// Version 1 usually has no extensions, but nothing prevents them.
	if extensions := g.extensions(depth, host); (fields[0] != nil || g.IntN(4) == 0) && !g.rarely() {
		fields = append(fields, element(0xa3, sequence(extensions...)))
	}
	signed := g.damaged(sequence(fields...))
	signature := must(crypto.SignMessage(issuer.key.signer, cryptorand.Reader, signed, options))
	trailer := g.damaged(sequence(vary(g, algorithm, algorithm, sequence(oid(1, 2, 3))), bitString(signature)))
	if parts := children(trailer); parts != nil {
		trailer = bytes.Join(parts, nil)
	}
	return append(sequence(signed, trailer), vary(g, nil, nil, nil, null)...)
}

// time returns the beginning of a validity if side is -1, and its end if it is 1.
func (g *generator) time(side time.Duration) []byte {
	at := now.Add(side * vary(g, 1000*time.Hour, 0, time.Second, -time.Second, -1000*time.Hour, 30*time.Minute, 60*8766*time.Hour))
	east := at.In(time.FixedZone("", pick(g, 3600, -5400)))
	const short, long = "060102150405Z0700", "20060102150405Z0700"
	return vary(g, text(0x17, at.Format(short)),
		text(0x18, at.Format(long)), text(0x18, at.Format(long)), text(0x17, east.Format(short)), text(0x18, east.Format(long)),
		text(0x17, at.Format("0601021504Z")), text(0x18, at.Format("200601021504Z")), text(0x18, at.Format("20060102150405.000Z")),
		text(0x17, at.Format("060102150405+0000")), text(0x17, at.Format("060102150405")), text(0x17, at.Format("060102150405")+"+2500"),
		text(0x18, "99991231235959Z"), text(0x18, "00000101000000Z"), text(0x17, "491231235959Z"), text(0x17, "500101000000Z"),
		text(0x17, "300230000000Z"), text(0x17, "301231235960Z"))
}

func (g *generator) name(common string) []byte {
	attribute := func(kind int, value []byte) []byte { return sequence(oid(2, 5, 4, kind), value) }
	other := func() []byte {
		return attribute(pick(g, 3, 10, 1<<31-1, 1<<31), text(
			pick[byte](g, 0x0c, 0x12, 0x13, 0x14, 0x16, 0x1e, 0x1c, 0x1a, 4),
			pick(g, "", "12 3", "a*&b", "a_b@", "ü", "\xfc", "\x00a\x00\x00", "\xd8\x00", "\xff\xfe", "\xfd\xd0")))
	}
	first := attribute(3, text(vary[byte](g, 0x0c, 0x13), common))
	return vary(g, sequence(element(0x31, first)),
		empty, sequence(element(0x31, first, other())), sequence(element(0x31, other()), element(0x31), element(0x31, first)))
}

// damaged changes an element somewhere inside der, sometimes. The lengths around it stay right.
func (g *generator) damaged(der []byte) []byte {
	if g.theme == encodings && g.IntN(16) == 0 || g.rarely() && g.IntN(8) == 0 {
		return g.damage(der)
	}
	return der
}

func (g *generator) damage(der []byte) []byte {
	if parts := children(der); parts != nil && g.IntN(6) > 0 {
		at := g.IntN(len(parts))
		parts[at] = g.damage(parts[at])
		return element(der[0], parts...)
	}
	content := der[min(2, len(der)):]
	if len(der) < 2 || der[1] >= 0x80 {
		content = nil
	}
	changed := slices.Clone(der)
	switch at := g.IntN(len(der)); g.IntN(10) {
	case 0:
		return nil
	case 1:
		return append(changed, der...)
	case 2:
		return append(changed, pick(g, null, yes, empty, []byte{0})...)
	case 3:
		return retagged(pick[byte](g, 1, 2, 3, 4, 6, 0x0c, 0x1f, 0x30, 0x31, 0x80, 0x86, 0xa0, der[0]^0x20), der)
	case 4:
		return element(der[0], content[:g.IntN(len(content)+1)])
	case 5:
		return element(der[0], pick(g, []byte{0}, []byte{0x80}, []byte{0xff}), content)
	case 6:
		return append([]byte{der[0], 0x81, byte(len(content))}, content...)
	case 7:
		changed[min(2, at)] ^= 1
	default:
		changed[at] ^= 1 << g.IntN(8)
	}
	return changed
}
