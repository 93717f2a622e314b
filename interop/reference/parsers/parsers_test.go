// Package parsers compares Quorate's parsers of replicated input with etcd's, on generated values.
// An etcd member panics if it cannot parse a value in a committed entry, so Quorate must never be
// more lenient. The values go only to parsers: no member runs, and nothing is dialed.
package parsers

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"github.com/coreos/go-semver/semver"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/version"
)

const refused = "refused"

var (
	parsers = flag.String("parsers", "", "the example `parsers` of the crate fuzzing")
	count   = flag.Int("values", 200_000, "values of each kind")
	seed    = flag.Uint64("seed", 1, "the seed of the values")
)

// compare calls check with each generated value and Quorate's result. It returns how many of the
// values Quorate has refused.
func compare(t *testing.T, kind string, generate func(generator) string,
	check func(value, ours string)) (refusals int) {
	random := generator{rand.New(rand.NewPCG(*seed, 0))}
	values := make([]string, *count)
	var input strings.Builder
	for i := range values {
		values[i] = generate(random)
		fmt.Fprintf(&input, "%x\n", values[i])
	}
	command := exec.Command(*parsers, kind)
	command.Stdin = strings.NewReader(input.String())
	command.Stderr = os.Stderr
	output, err := command.Output()
	results := strings.Split(strings.TrimSuffix(string(output), "\n"), "\n")
	if err != nil || len(results) != len(values) {
		t.Fatalf("%d results for %d values: %v", len(results), len(values), err)
	}
	for i, value := range values {
		check(value, results[i])
		if results[i] == refused {
			refusals++
		}
	}
	t.Logf("seed %d: %d of %d values were refused", *seed, refusals, *count)
	return refusals
}

func requireBothVerdicts(t *testing.T, refusals int) {
	if min(refusals, *count-refusals) < *count/20 {
		t.Fatal("nearly all values have the same verdict")
	}
}

func TestPeerURLs(t *testing.T) {
	refusals := compare(t, "url", generator.url, func(value, ours string) {
		theirs, err := types.NewURLs([]string{value})
		if ours == refused {
			if err == nil && !isUnusable(theirs[0]) {
				t.Fatalf("only etcd accepts %q", value)
			}
			return
		}
		if err != nil {
			t.Fatalf("only Quorate accepts %q: %v", value, err)
		}
		if stored, err := types.NewURLs([]string{ours}); !reflect.DeepEqual(stored, theirs) {
			t.Fatalf("%q is stored as %q: %v", value, ours, err)
		}
	})
	requireBothVerdicts(t, refusals)
}

// isUnusable lists the URLs that only Quorate may refuse.
func isUnusable(u url.URL) bool {
	if strings.ContainsAny(u.Hostname(), `"<>[]`) ||
		strings.ContainsFunc(u.Fragment, unicode.IsControl) {
		return true
	}
	if strings.HasPrefix(u.Scheme, "unix") {
		return !strings.HasPrefix(u.Host, "[") && strings.Count(u.Host, ":") > 1
	}
	_, err := strconv.ParseUint("0"+u.Port(), 10, 16)
	return err != nil
}

func TestVersions(t *testing.T) {
	refusals := compare(t, "version", generator.version, func(value, ours string) {
		// Members propose only plain versions.
		expected := refused
		theirs, err := semver.NewVersion(value)
		if err == nil && value == fmt.Sprintf("%d.%d.%d", theirs.Major, theirs.Minor, theirs.Patch) {
			expected = value
		}
		if ours != expected {
			t.Fatalf("%q gives %q instead of %q", value, ours, expected)
		}
	})
	requireBothVerdicts(t, refusals)
}

func TestMembershipChanges(t *testing.T) {
	compare(t, "member", generator.change, func(value, ours string) {
		var read membership.ConfigChangeContext
		if err := json.Unmarshal([]byte(ours), &read); err != nil || encode(read) != value {
			t.Fatalf("%s becomes %s: %v", value, ours, err)
		}
		// The bytes of a stored member are part of the database's hash.
		if !read.IsPromote && ours != encode(read.Member) {
			t.Fatalf("%s is stored as %s", encode(read.Member), ours)
		}
	})
}

func TestDowngrades(t *testing.T) {
	generate := func(g generator) string {
		return encode(version.DowngradeInfo{TargetVersion: g.version(), Enabled: g.IntN(2) == 0})
	}
	compare(t, "downgrade", generate, func(value, ours string) {
		if ours != value {
			t.Fatalf("%s is stored as %s", value, ours)
		}
	})
}
