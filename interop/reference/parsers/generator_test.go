package parsers

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
)

// generator makes values that are valid, or a few edits away from that.
type generator struct{ *rand.Rand }

func (g generator) pick(choices ...string) string { return choices[g.IntN(len(choices))] }

func (g generator) sometimes(choices ...string) string {
	if g.IntN(5) > 0 {
		return ""
	}
	return g.pick(choices...)
}

func (g generator) edit(text string) string {
	for g.IntN(2) == 0 {
		inserted := g.pick("", string(rune(g.IntN(128))), fmt.Sprintf("%%%02x", g.IntN(256)),
			g.pick("%", "%25", ":", "::", "[", "]", "@", "/", "?", "#", ".", "0", "f", "+", "-"),
			g.pick(" ", "é", "😀", "\u0085", "\u00a0", "\u2028", "\u2029", "\ufeff", "\ufffd"))
		runes := []rune(text)
		at := g.IntN(len(runes) + 1)
		text = string(runes[:at]) + inserted + string(runes[min(at+g.IntN(2), len(runes)):])
	}
	return text
}

func (g generator) address() string {
	groups := make([]string, 1+g.IntN(9))
	for i := range groups {
		groups[i] = g.pick("0", "1", "db8", "FFFF", "0001", "")
	}
	random := strings.Join(groups, ":") + g.sometimes(":192.0.2.1")
	address := g.pick(random, random, "::1", "2001:db8::1", "::ffff:192.0.2.1", "192.0.2.1", "name")
	return address + g.sometimes("%25eth0", "%25eth0", "%eth0", "%25", "%25a%20b")
}

func (g generator) url() string {
	host := g.pick("a.example", "192.0.2.1", "", g.address())
	if g.IntN(2) == 0 {
		host = "[" + g.address() + "]"
	}
	scheme := g.pick("http://", "https://", "HTTP://", "unix://", "unixs://", "unix:", "unix:/")
	return g.edit(scheme + g.sometimes("user@", "user:p%40ss@", "a@b@") + host +
		g.pick(":2380", ":2380", ":2380", ":0", ":", ":65536", "") +
		g.sometimes("/", "/run/etcd.sock", "/a%20b") + g.sometimes("?", "?a=%&b") +
		g.sometimes("#", "#part"))
}

func (g generator) version() string {
	number := func() string {
		return g.pick("0", "3", "7", "16", "03", "9223372036854775807", "9223372036854775808")
	}
	return g.edit(number() + "." + number() + "." + number() + g.sometimes("-rc.1", "+git", "-"))
}

func (g generator) urls(count int) (urls []string) {
	for range count {
		urls = append(urls, g.url())
	}
	return urls
}

func (g generator) change() string {
	change := membership.ConfigChangeContext{IsPromote: g.IntN(10) == 0}
	change.ID = types.ID(g.Uint64() >> g.IntN(64))
	if !change.IsPromote {
		change.PeerURLs = g.urls(1 + g.IntN(2))
		change.ClientURLs = g.urls(g.IntN(3))
		change.Name = g.edit(g.pick("", "m1"))
		change.IsLearner = g.IntN(2) == 0
	}
	return encode(change)
}

func encode(value any) string {
	encoded, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return string(encoded)
}
