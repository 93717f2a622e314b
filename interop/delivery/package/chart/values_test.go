// A value takes effect, or the chart refuses it.
package main

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/strvals"
	"sigs.k8s.io/yaml"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func defaults() values {
	return must(chartutil.ReadValuesFile(filepath.Join(path, chartutil.ValuesfileName)))
}

// withDefaults returns the path of the chart as --reuse-values sees it: Helm replaces values.yaml with that of the installed release.
func withDefaults(t *testing.T, installed values) string {
	t.Helper()
	chart := t.TempDir()
	if err := os.CopyFS(chart, os.DirFS(path)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(chart, chartutil.ValuesfileName), must(yaml.Marshal(installed)), 0o644); err != nil {
		t.Fatal(err)
	}
	return chart
}

// expectRefusal takes the argument of Helm's --set.
func expectRefusal(t *testing.T, set, reason string) {
	t.Helper()
	if _, err := manifests(path, must(strvals.Parse(set))); err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("%s: %v", set, err)
	}
}

func TestEveryMisspelledValueIsRefused(t *testing.T) {
	var walk func(prefix string, known values)
	walk = func(prefix string, known values) {
		for name, value := range known {
			expectRefusal(t, prefix+name+"x=1", name+"x")
			if inner, isMap := value.(values); isMap && name != "resources" {
				walk(prefix+name+".", inner)
			}
		}
	}
	all := defaults()
	all["replica"].(values)["storage"] = all["storage"]
	walk("", all)
}

func TestAParentChartCanPassItsValues(t *testing.T) {
	render(t, values{"global": values{"any": "value"}, "enabled": true})
}

func TestProtectionWithoutEffectIsRefused(t *testing.T) {
	const inBucket = "backup.credentialsSecretName=s3,backup.url=s3://bucket/kv"
	const replica = "maxLearners=2,initialClusterState=existing,replica.count=1,"
	for set, reason := range map[string]string{
		"tls=true":                          "tls",
		"tls.secretName=null":               "secretName",
		"networkPolicy.allowExternal=false": "networkPolicy",
		"tls.clientCertAuth=true":           "needs tls.secretName",
		"proxy.tlsSecretName=proxies":       "or neither",

		"extraArgs={--auto-tls}": "set tls.secretName",
		"extraArgs={--client-cert-auth=true},peerTls.secretName=peers":     "set tls.secretName",
		"extraArgs={--peer-cert-allowed-cn,kv},tls.secretName=tls":         "set peerTls.secretName",
		"extraArgs={--listen-client-urls=http://:2379},tls.secretName=tls": "has no https URL",
		replica + "replica.extraArgs={--peer-auto-tls}":                    "set peerTls.secretName",

		"backup.keySecretName=key":        "clear backup.keySecretName",
		"backup.credentialsSecretName=s3": "clear backup.credentialsSecretName",
		"backup.claimName=nfs":            "clear backup.claimName",
		"backup.retention=0":              "clear backup.retention",

		inBucket + "?endpoint=http://store,backup.caConfigMapName=ca": "would verify nothing",
	} {
		expectRefusal(t, set, reason)
	}
	for _, set := range []string{
		"extraArgs={--auto-tls=false,--peer-client-cert-auth=false}",
		"extraArgs={--auto-tls,--listen-client-urls,https://0.0.0.0:2379}",
		"extraArgs={--peer-cert-allowed-cn=kv},peerTls.secretName=peers",
		"tls.secretName=tls,proxy.tlsSecretName=proxies",
	} {
		render(t, must(strvals.Parse(set)))
	}
}

func TestTheValuesOfTheLatestReleaseCanBeReused(t *testing.T) {
	file := os.Getenv("LATEST") + ":packaging/chart/quorate/values.yaml"
	text := must(exec.Command("git", "-c", "safe.directory=*", "show", file).Output())
	chart := withDefaults(t, must(chartutil.ReadValues(text)))
	closed := withReplicas(values{"backup": inBucket(values{"keySecretName": "key"})})
	maps.Copy(closed, must(strvals.Parse("tls.secretName=tls,tls.clientCertAuth=true,peerTls.secretName=peers,"+
		"auth.passwordSecretName=root,proxy.replicas=2,proxy.tlsSecretName=proxies,clusterToken=second")))
	for _, set := range []values{nil, closed} {
		found := objects{}
		for _, document := range must(manifests(chart, set)) {
			found.add(t, document)
		}
		if !reflect.DeepEqual(found, render(t, set)) {
			t.Errorf("the objects differ with %v", set)
		}
	}
}
