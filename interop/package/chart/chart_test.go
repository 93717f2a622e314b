// The Helm chart, rendered by Helm's own engine: every object decodes strictly as the type that Kubernetes has for it.
// interop/networks starts its pods.
package main

import (
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/lint"
	"helm.sh/helm/v3/pkg/lint/support"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"sigs.k8s.io/yaml"
)

const path = "../../../packaging/chart/quorate"

type values = map[string]any

// objects are the rendered ones, by kind and name.
type objects map[string]any

func render(t *testing.T, set values) objects {
	t.Helper()
	documents, err := manifests(path, set)
	if err != nil {
		t.Fatal(err)
	}
	found := objects{}
	for _, document := range documents {
		found.add(t, document)
	}
	return found
}

func (found objects) add(t *testing.T, document string) {
	t.Helper()
	var head struct {
		APIVersion, Kind string
		Metadata         struct{ Name string }
	}
	if err := yaml.Unmarshal([]byte(document), &head); err != nil {
		t.Fatalf("%v in:\n%s", err, document)
	}
	object, known := map[string]any{
		"v1 ConfigMap":                       &core.ConfigMap{},
		"v1 Service":                         &core.Service{},
		"apps/v1 StatefulSet":                &apps.StatefulSet{},
		"policy/v1 PodDisruptionBudget":      &policy.PodDisruptionBudget{},
		"networking.k8s.io/v1 NetworkPolicy": &networking.NetworkPolicy{},
	}[head.APIVersion+" "+head.Kind]
	if !known {
		t.Fatalf("%s %s", head.APIVersion, head.Kind)
	}
	if err := yaml.UnmarshalStrict([]byte(document), object); err != nil {
		t.Fatalf("%v in:\n%s", err, document)
	}
	found[head.Kind+" "+head.Metadata.Name] = object
}

func TestTheChartHasNoLint(t *testing.T) {
	linter := lint.All(path, values{}, "data", true)
	for _, message := range linter.Messages {
		if message.Severity > support.InfoSev {
			t.Error(message)
		}
	}
}

func TestAllSettingsRenderValidObjects(t *testing.T) {
	plain := render(t, nil)
	if len(plain) != 6 {
		t.Errorf("%v", plain)
	}
	all := render(t, values{
		"replicas": 1, "networkPolicy": false, "imagePullSecrets": []any{values{"name": "registry"}},
		"storage": values{"size": "1Gi", "className": "fast"}, "podAnnotations": values{"a": "b"},
		"tls":       values{"secretName": "certificates", "clientCertAuth": true},
		"extraArgs": []any{"--snapshot-count=5000"}, "nodeSelector": values{"disk": "nvme"},
		"tolerations": []any{values{"key": "database", "operator": "Exists"}}, "priorityClassName": "high",
		"affinity": values{"nodeAffinity": values{}}, "resources": values{"limits": values{"memory": "1Gi"}},
	})
	if len(all) != 5 {
		t.Errorf("%v", all)
	}
	set := all["StatefulSet kv"].(*apps.StatefulSet)
	args := strings.Join(set.Spec.Template.Spec.Containers[0].Args, " ")
	for _, part := range []string{
		"--advertise-client-urls=https://$(POD_NAME).kv-peers.data.svc:2379", "--cert-file=/etc/quorate/tls/tls.crt",
		"--client-cert-auth", "--snapshot-count=5000",
	} {
		if !strings.Contains(args, part) {
			t.Errorf("%s is not in %s", part, args)
		}
	}
}

func TestSelectorsFindThePods(t *testing.T) {
	found := render(t, nil)
	set := found["StatefulSet kv"].(*apps.StatefulSet)
	selectors := map[string]map[string]string{
		"set":     set.Spec.Selector.MatchLabels,
		"clients": found["Service kv"].(*core.Service).Spec.Selector,
		"peers":   found["Service "+set.Spec.ServiceName].(*core.Service).Spec.Selector,
		"budget":  found["PodDisruptionBudget kv"].(*policy.PodDisruptionBudget).Spec.Selector.MatchLabels,
		"network": found["NetworkPolicy kv"].(*networking.NetworkPolicy).Spec.PodSelector.MatchLabels,
	}
	for name, selector := range selectors {
		if len(selector) == 0 {
			t.Errorf("%s selects everything", name)
		}
		for key, value := range selector {
			if set.Spec.Template.Labels[key] != value {
				t.Errorf("%s: %s=%s", name, key, value)
			}
		}
	}
}
