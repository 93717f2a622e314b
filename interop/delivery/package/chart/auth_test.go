// Authentication. interop/networks starts the pods of these values.
package main

import (
	"reflect"
	"strings"
	"testing"
)

func TestValuesWithoutAuthGetTheDefaults(t *testing.T) {
	if !reflect.DeepEqual(render(t, values{"auth": nil}), render(t, nil)) {
		t.Error("the objects differ")
	}
}

func TestUnworkableAuthIsRefused(t *testing.T) {
	peers := values{"secretName": "peers"}
	noKey := values{"passwordSecretName": "root", "passwordKey": ""}
	for reason, set := range map[string]values{
		"needs peerTls":        {"auth": values{"passwordSecretName": "root"}},
		"tls.clientCertAuth":   {"auth": values{"certificateSecretName": "root"}, "peerTls": peers},
		"passwordKey is empty": {"auth": noKey, "peerTls": peers},
		"entry of no secret":   {"auth": values{"passwordKey": "root"}, "peerTls": peers},
	} {
		if _, err := manifests(path, set); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("%v: %v", set, err)
		}
	}
}
