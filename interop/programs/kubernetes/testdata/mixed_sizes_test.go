// storage.py adds this file to the package etcd3 of k8s.io/apiserver, whose test helpers it uses.

package etcd3

import (
	"fmt"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
)

// Large objects behind a run of small ones, like Helm's release secrets, are listed by RangeStream
// and fill a watch cache. An operator's deletion of all of them then reaches the watcher.
func TestObjectsOfMixedSizes(t *testing.T) {
	const small, large = 700, 120
	resetFeatureSupportCheckerDuringTest(t)
	ctx, store, client := testSetup(t)
	padding := func(number int) int {
		if number < small {
			return 2 << 10
		}
		return 400 << 10
	}
	for number := range small + large {
		pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{
			Namespace:   "mixed",
			Name:        fmt.Sprintf("%04d", number),
			Annotations: map[string]string{"padding": strings.Repeat("x", padding(number))},
		}}
		if err := store.Create(ctx, computePodKey(pod), pod, &example.Pod{}, 0); err != nil {
			t.Fatal(err)
		}
	}
	check := func(number int, pod *example.Pod) {
		if pod.Name != fmt.Sprintf("%04d", number) || len(pod.Annotations["padding"]) != padding(number) {
			t.Fatalf("object %d is %s, with %d bytes", number, pod.Name, len(pod.Annotations["padding"]))
		}
	}
	calls := newEtcdClientKVWrapper(store.client.KV)
	store.client.KV = calls
	all := storage.ListOptions{Predicate: storage.Everything, Recursive: true}

	list := &example.PodList{}
	if err := store.GetList(ctx, "/pods/", all, list); err != nil || len(list.Items) != small+large {
		t.Fatalf("listed %d objects: %v", len(list.Items), err)
	}
	for number := range list.Items {
		check(number, &list.Items[number])
	}
	if calls.getStreamCallCounter != 1 || calls.getCallCounter != 0 {
		t.Fatalf("%d calls of RangeStream, %d of Range", calls.getStreamCallCounter, calls.getCallCounter)
	}

	all.ResourceVersion = "0"
	watcher, err := store.Watch(ctx, "/pods/", all)
	if err != nil {
		t.Fatal(err)
	}
	defer watcher.Stop()
	expect := func(kind watch.EventType) {
		for number := range small + large {
			event := <-watcher.ResultChan()
			if event.Type != kind {
				t.Fatalf("event %d is %v, not %s", number, event, kind)
			}
			check(number, event.Object.(*example.Pod))
		}
	}
	expect(watch.Added)
	if _, err := client.KV.Delete(ctx, "/pods/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	expect(watch.Deleted)
}
