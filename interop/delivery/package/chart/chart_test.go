// The Helm chart, rendered by Helm's own engine: every object decodes strictly as the type that Kubernetes has for it.
// interop/networks starts its pods.
package main

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/lint"
	"helm.sh/helm/v3/pkg/lint/support"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"
)

const path = "../../../../packaging/chart/quorate"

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
		"apps/v1 Deployment":                 &apps.Deployment{},
		"apps/v1 StatefulSet":                &apps.StatefulSet{},
		"batch/v1 CronJob":                   &batch.CronJob{},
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
	linter := lint.All(path, withReplicas(values{"proxy": values{"replicas": 2}, "backup": inBucket(nil)}), "data", true)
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

func TestSelectorsFindOnlyTheirPods(t *testing.T) {
	found := render(t, values{"proxy": values{"replicas": 2}, "backup": inBucket(nil)})
	_, job := backupPods(found)
	set, deployment := found["StatefulSet kv"].(*apps.StatefulSet).Spec, found["Deployment kv-proxy"].(*apps.Deployment).Spec
	check := func(name string, own, other core.PodTemplateSpec, selectors map[string]labels.Set) {
		selectors["clients"] = found["Service "+name].(*core.Service).Spec.Selector
		selectors["budget"] = found["PodDisruptionBudget "+name].(*policy.PodDisruptionBudget).Spec.Selector.MatchLabels
		selectors["network"] = found["NetworkPolicy "+name].(*networking.NetworkPolicy).Spec.PodSelector.MatchLabels
		selectors["spread"] = own.Spec.TopologySpreadConstraints[0].LabelSelector.MatchLabels
		for purpose, selector := range selectors {
			if matches := selector.AsSelector().Matches; !matches(labels.Set(own.Labels)) || matches(labels.Set(other.Labels)) || matches(labels.Set(job.Labels)) {
				t.Errorf("%s of %s: %v", purpose, name, selector)
			}
		}
	}
	check("kv", set.Template, deployment.Template, map[string]labels.Set{
		"set":       set.Selector.MatchLabels,
		"peers":     found["Service "+set.ServiceName].(*core.Service).Spec.Selector,
		"peer port": found["NetworkPolicy kv"].(*networking.NetworkPolicy).Spec.Ingress[1].From[0].PodSelector.MatchLabels,
	})
	check("kv-proxy", deployment.Template, set.Template, map[string]labels.Set{"deployment": deployment.Selector.MatchLabels})

	if selector := labels.FormatLabels(set.Selector.MatchLabels); selector != "app.kubernetes.io/instance=kv,app.kubernetes.io/name=quorate" {
		t.Errorf("installed releases cannot change their selector to %s", selector)
	}
}

func TestProxiesChangeNoOtherObject(t *testing.T) {
	// nil removes the defaults, as --reuse-values does for a release of an older chart.
	for _, proxy := range []any{values{"replicas": 2}, nil} {
		found := render(t, values{"proxy": proxy})
		for name, object := range render(t, nil) {
			if !reflect.DeepEqual(object, found[name]) {
				t.Errorf("%s differs with %v", name, proxy)
			}
		}
	}
}

func TestAllSettingsOfProxiesReachTheirPods(t *testing.T) {
	found := render(t, values{"networkPolicy": false, "imagePullSecrets": []any{values{"name": "registry"}}, "tls": values{"secretName": "members"},
		"proxy": values{
			"replicas": 4, "tlsSecretName": "proxies", "extraArgs": []any{"--namespace=team/"}, "podAnnotations": values{"a": "b"},
			"nodeSelector": values{"pool": "edge"}, "tolerations": []any{values{"key": "edge", "operator": "Exists"}},
			"affinity": values{"nodeAffinity": values{}}, "priorityClassName": "high", "resources": values{"limits": values{"memory": "4Gi"}},
		},
	})
	deployment := found["Deployment kv-proxy"].(*apps.Deployment).Spec
	pod := deployment.Template.Spec
	for setting, applied := range map[string]bool{
		"networkPolicy":     found["NetworkPolicy kv-proxy"] == nil,
		"imagePullSecrets":  len(pod.ImagePullSecrets) == 1,
		"replicas":          *deployment.Replicas == 4,
		"tlsSecretName":     pod.Volumes[0].Secret.SecretName == "proxies",
		"extraArgs":         slices.Contains(pod.Containers[0].Args, "--namespace=team/"),
		"podAnnotations":    deployment.Template.Annotations["a"] == "b",
		"nodeSelector":      pod.NodeSelector["pool"] == "edge",
		"tolerations":       len(pod.Tolerations) == 1,
		"affinity":          pod.Affinity != nil,
		"priorityClassName": pod.PriorityClassName == "high",
		"resources":         pod.Containers[0].Resources.Limits.Memory().String() == "4Gi",
	} {
		if !applied {
			t.Errorf("%s has no effect", setting)
		}
	}
}

func TestTLSOnOneSideOfProxiesIsRefused(t *testing.T) {
	for _, set := range []values{
		{"proxy": values{"replicas": 1}, "tls": values{"secretName": "members"}},
		{"proxy": values{"replicas": 1, "tlsSecretName": "proxies"}},
	} {
		if _, err := manifests(path, set); err == nil || !strings.Contains(err.Error(), "or neither") {
			t.Errorf("%v: %v", set, err)
		}
	}
}
