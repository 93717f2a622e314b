// The values under `backup`: what they give the members and the verification job, and which are refused.
package main

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
)

const bucket = "s3://bucket/kv?region=eu-west-1&endpoint=https://store.example.com"

func inBucket(more values) values {
	backup := values{"url": bucket, "credentialsSecretName": "s3"}
	maps.Copy(backup, more)
	return backup
}

func backupPods(found objects) (member, job core.PodTemplateSpec) {
	return found["StatefulSet kv"].(*apps.StatefulSet).Spec.Template, found["CronJob kv-verify"].(*batch.CronJob).Spec.JobTemplate.Spec.Template
}

// mounted returns the volume at a directory, and whether it is read-only.
func mounted(t *testing.T, pod core.PodTemplateSpec, directory string) (core.Volume, bool) {
	t.Helper()
	for _, mount := range pod.Spec.Containers[0].VolumeMounts {
		for _, volume := range pod.Spec.Volumes {
			if mount.MountPath == directory && volume.Name == mount.Name {
				return volume, mount.ReadOnly
			}
		}
	}
	t.Fatalf("nothing is mounted at %s", directory)
	return core.Volume{}, false
}

func expectEffects(t *testing.T, where string, settings map[string]bool) {
	t.Helper()
	for setting, applied := range settings {
		if !applied {
			t.Errorf("%s has no effect on %s", setting, where)
		}
	}
}

func TestAllSettingsOfBackupReachTheirPods(t *testing.T) {
	found := render(t, values{"tls": values{"secretName": "members"}, "affinity": values{"podAntiAffinity": values{}}, "backup": inBucket(values{
		"interval": "5s", "snapshotInterval": "6h", "retention": 0, "keySecretName": "key", "caConfigMapName": "ca",
		"serviceAccountName": "identity", "podLabels": values{"use": true}, "startupSeconds": 7201,
		"verify": values{
			"schedule": "*/30 * * * *", "timeoutSeconds": 1e6, "nodeSelector": values{"pool": "batch"},
			"podAnnotations": values{"a": "b"}, "resources": values{"limits": values{"memory": "1Gi"}},
		},
	})})
	member, job := backupPods(found)
	for _, pod := range []core.PodTemplateSpec{member, job} {
		container := pod.Spec.Containers[0]
		key, _ := mounted(t, pod, "/etc/quorate/backup-key")
		ca, _ := mounted(t, pod, "/etc/quorate/backup-ca")
		expectEffects(t, container.Name, map[string]bool{
			"credentialsSecretName": container.EnvFrom[0].SecretRef.Name == "s3",
			"keySecretName":         key.Secret.SecretName == "key" && slices.Contains(container.Args, "--backup-key-file=/etc/quorate/backup-key/keys"),
			"caConfigMapName":       ca.ConfigMap.Name == "ca" && slices.Contains(container.Env, core.EnvVar{Name: "SSL_CERT_FILE", Value: "/etc/quorate/backup-ca/ca.crt"}),
			"serviceAccountName":    pod.Spec.ServiceAccountName == "identity",
			"podLabels":             pod.Labels["use"] == "true",
		})
	}
	server := member.Spec.Containers[0]
	expectEffects(t, "members", map[string]bool{
		"url":              slices.Contains(server.Args, "--backup-url="+bucket),
		"interval":         slices.Contains(server.Args, "--backup-interval=5s"),
		"snapshotInterval": slices.Contains(server.Args, "--backup-snapshot-interval=6h"),
		"retention":        slices.Contains(server.Args, "--backup-retention=0"),
		"startupSeconds":   server.StartupProbe.FailureThreshold*server.StartupProbe.PeriodSeconds == 7205,
	})
	cron := found["CronJob kv-verify"].(*batch.CronJob).Spec
	expectEffects(t, "the job", map[string]bool{
		"url":            job.Spec.Containers[0].Args[0] == bucket,
		"schedule":       cron.Schedule == "*/30 * * * *",
		"timeoutSeconds": *cron.JobTemplate.Spec.ActiveDeadlineSeconds == 1e6,
		"nodeSelector":   job.Spec.NodeSelector["pool"] == "batch",
		"podAnnotations": job.Annotations["a"] == "b",
		"resources":      job.Spec.Containers[0].Resources.Limits.Memory().String() == "1Gi",
	})
	mounted(t, job, "/tmp")
	if job.Spec.Affinity != nil {
		t.Error("the job inherits the members' affinity")
	}
}

func TestOnlyMembersWriteToTheClaim(t *testing.T) {
	member, job := backupPods(render(t, values{"backup": values{"url": "file:///mnt/backup/", "claimName": "nfs"}}))
	for expected, pod := range map[bool]core.PodTemplateSpec{false: member, true: job} {
		if volume, readOnly := mounted(t, pod, "/mnt/backup"); volume.PersistentVolumeClaim.ClaimName != "nfs" || readOnly != expected {
			t.Errorf("%v", pod.Spec)
		}
	}
}

func TestBackupAndVerificationCanBeTurnedOff(t *testing.T) {
	for _, backup := range []any{nil, values{"url": "", "credentialsSecretName": ""}} {
		if !reflect.DeepEqual(render(t, values{"backup": backup}), render(t, nil)) {
			t.Errorf("%v has an effect", backup)
		}
	}
	if render(t, values{"backup": inBucket(values{"verify": values{"enabled": false}})})["CronJob kv-verify"] != nil {
		t.Error("the job remains")
	}
}

func TestANewInstallationCanChooseItsToken(t *testing.T) {
	member, _ := backupPods(render(t, values{"backup": inBucket(nil), "clusterToken": "second: try"}))
	if args := member.Spec.Containers[0].Args; !slices.Contains(args, "--initial-cluster-token=second: try") {
		t.Errorf("%v", args)
	}
}

func TestClearingRestoreRestartsNoPod(t *testing.T) {
	for restore, replicas := range map[string]int{"latest": 1, "chain@7": 3} {
		during := render(t, values{"replicas": replicas, "backup": inBucket(values{"restore": restore})})
		after := render(t, values{"replicas": replicas, "backup": inBucket(nil), "initialClusterState": "existing"})
		if !reflect.DeepEqual(during["StatefulSet kv"], after["StatefulSet kv"]) {
			t.Error("the StatefulSet differs")
		}
		member, _ := backupPods(during)
		variable := member.Spec.Containers[0].Env[3]
		source := variable.ValueFrom.ConfigMapKeyRef
		value := during["ConfigMap "+source.Name].(*core.ConfigMap).Data[source.Key]
		if variable.Name != "ETCD_RESTORE_FROM_BACKUP" || value != restore || !*source.Optional {
			t.Errorf("%v is %q", variable, value)
		}
	}
}

func TestAReleaseOfAnOlderChartGetsTheSameDefaults(t *testing.T) {
	older := defaults()
	delete(older, "backup")
	chart := withDefaults(t, older)
	for _, set := range []values{nil, {"backup": inBucket(nil)}, {"backup": values{"url": bucket, "serviceAccountName": "identity"}}} {
		documents, err := manifests(chart, set)
		found := objects{}
		for _, document := range documents {
			found.add(t, document)
		}
		if err != nil || !reflect.DeepEqual(found, render(t, set)) {
			t.Errorf("the objects differ with %v: %v", set, err)
		}
	}
}

func TestImpossibleBackupsAreRefusedWithARemedy(t *testing.T) {
	for remedy, set := range map[string]values{
		"use s3://":                        {"backup": values{"url": "file://backup"}},
		"set backup.claimName":             {"backup": values{"url": "file:///backup"}},
		"use another":                      {"backup": values{"url": "file:///var/lib/etcd/backup", "claimName": "nfs"}},
		"clear it":                         {"backup": inBucket(values{"claimName": "nfs"})},
		"set backup.credentialsSecretName": {"backup": values{"url": bucket}},
		"set backup.url":                   {"backup": values{"restore": "chain@7"}},
		"backup list":                      {"backup": inBucket(values{"restore": 7})},
		"set replicas=1":                   {"backup": inBucket(values{"restore": "latest"})},
		"clear backup.restore":             {"backup": inBucket(values{"restore": "chain@7"}), "initialClusterState": "existing"},
		"remove it":                        {"backup": inBucket(values{"podLabels": values{"app.kubernetes.io/name": "quorate"}})},
	} {
		if _, err := manifests(path, set); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("%v: %v", set, err)
		}
	}
}
