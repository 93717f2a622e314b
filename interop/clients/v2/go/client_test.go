// Package client tests three members with etcd's last Go client for the v2 API. The client's own tests use no server.
package client

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	// Its own tests, which do use servers, are built from this module, too.
	_ "github.com/coreos/go-etcd/etcd"
	"go.etcd.io/etcd/client/v2"
)

func start(t *testing.T, mode client.EndpointSelectionMode) (client.Client, context.Context) {
	t.Helper()
	connected, err := client.New(client.Config{Endpoints: []string{"http://localhost:4001"}, SelectionMode: mode})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	t.Cleanup(cancel)
	return connected, ctx
}

func must[T any](t *testing.T) func(T, error) T {
	return func(value T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func refused(t *testing.T, err error, code int) {
	t.Helper()
	var refusal client.Error
	if !errors.As(err, &refusal) || refusal.Code != code || refusal.Index == 0 {
		t.Fatalf("wanted error %d, got %#v", code, err)
	}
}

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: wanted %v, got %v", what, want, got)
	}
}

func TestKeys(t *testing.T) {
	connected, ctx := start(t, client.EndpointSelectionRandom)
	keys, done := client.NewKeysAPI(connected), must[*client.Response](t)

	created := done(keys.Create(ctx, "/keys/a", "1"))
	expect(t, "action", created.Action, "create")
	expect(t, "indexes", created.Node.CreatedIndex, created.Node.ModifiedIndex)
	_, err := keys.Create(ctx, "/keys/a", "1")
	refused(t, err, client.ErrorCodeNodeExist)
	updated := done(keys.Update(ctx, "/keys/a", "2"))
	expect(t, "previous value", updated.PrevNode.Value, "1")
	_, err = keys.Update(ctx, "/keys/none", "2")
	refused(t, err, client.ErrorCodeKeyNotFound)

	_, err = keys.Set(ctx, "/keys/a", "3", &client.SetOptions{PrevValue: "1"})
	refused(t, err, client.ErrorCodeTestFailed)
	swapped := done(keys.Set(ctx, "/keys/a", "3", &client.SetOptions{PrevValue: "2", PrevIndex: updated.Node.ModifiedIndex}))
	expect(t, "action", swapped.Action, "compareAndSwap")
	leased := done(keys.Set(ctx, "/keys/a", "4", &client.SetOptions{TTL: time.Minute}))
	if leased.Node.TTL != 60 || leased.Node.Expiration == nil {
		t.Fatalf("no TTL: %+v", leased.Node)
	}
	refreshed := done(keys.Set(ctx, "/keys/a", "", &client.SetOptions{TTL: time.Hour, Refresh: true, PrevExist: client.PrevExist}))
	expect(t, "TTL", refreshed.Node.TTLDuration(), time.Hour)
	expect(t, "value", refreshed.Node.Value, "4")
	silent := done(keys.Set(ctx, "/keys/a", "5", &client.SetOptions{NoValueOnSuccess: true}))
	expect(t, "node", silent.Node, nil)

	for _, value := range []string{"x", "y"} {
		done(keys.CreateInOrder(ctx, "/keys/queue", value, &client.CreateInOrderOptions{TTL: time.Minute}))
	}
	done(keys.Set(ctx, "/keys/empty", "", &client.SetOptions{Dir: true}))
	root := done(keys.Get(ctx, "/keys", &client.GetOptions{Recursive: true, Sort: true, Quorum: true})).Node
	names := []string{}
	for _, node := range root.Nodes {
		names = append(names, node.Key)
	}
	if !slices.Equal(names, []string{"/keys/a", "/keys/empty", "/keys/queue"}) {
		t.Fatal("other nodes: ", names)
	}
	queue := root.Nodes[2].Nodes
	if len(queue) != 2 || queue[0].Value != "x" || queue[1].Value != "y" {
		t.Fatal("another queue: ", queue)
	}

	_, err = keys.Delete(ctx, "/keys/a", &client.DeleteOptions{PrevValue: "wrong"})
	refused(t, err, client.ErrorCodeTestFailed)
	deleted := done(keys.Delete(ctx, "/keys/a", &client.DeleteOptions{PrevIndex: silent.Index}))
	expect(t, "action", deleted.Action, "compareAndDelete")
	done(keys.Delete(ctx, "/keys/empty", &client.DeleteOptions{Dir: true}))
	_, err = keys.Delete(ctx, "/keys", &client.DeleteOptions{Dir: true})
	refused(t, err, client.ErrorCodeDirNotEmpty)
	_, err = keys.Delete(ctx, "/keys", nil)
	refused(t, err, client.ErrorCodeNotFile)
	done(keys.Delete(ctx, "/keys", &client.DeleteOptions{Recursive: true}))
	if _, err = keys.Get(ctx, "/keys", nil); !client.IsKeyNotFound(err) {
		t.Fatal("it is still there: ", err)
	}
}

func TestWatcher(t *testing.T) {
	connected, ctx := start(t, client.EndpointSelectionRandom)
	keys, done := client.NewKeysAPI(connected), must[*client.Response](t)
	first := done(keys.Set(ctx, "/watched/a", "1", nil)).Node.ModifiedIndex
	done(keys.Set(ctx, "/watched/b", "2", nil))
	watcher := keys.Watcher("/watched", &client.WatcherOptions{AfterIndex: first, Recursive: true})
	expect(t, "past event", done(watcher.Next(ctx)).Node.Value, "2")
	time.AfterFunc(200*time.Millisecond, func() {
		keys.Set(ctx, "/watched/a", "3", &client.SetOptions{TTL: time.Second})
	})
	expect(t, "next event", done(watcher.Next(ctx)).Node.Value, "3")
	expired := done(watcher.Next(ctx))
	expect(t, "action", expired.Action, "expire")
	expect(t, "previous value", expired.PrevNode.Value, "3")
}

func TestMembers(t *testing.T) {
	connected, ctx := start(t, client.EndpointSelectionPrioritizeLeader)
	if err := connected.Sync(ctx); err != nil {
		t.Fatal(err)
	}
	members := client.NewMembersAPI(connected)
	leader := must[*client.Member](t)(members.Leader(ctx))
	if found := connected.Endpoints(); len(found) != 3 || !slices.Contains(found, leader.ClientURLs[0]) {
		t.Fatal("other endpoints: ", found)
	}

	added := must[*client.Member](t)(members.Add(ctx, "http://localhost:7004"))
	if _, err := members.Add(ctx, "http://localhost:7004"); err == nil {
		t.Fatal("added twice")
	}
	if err := members.Update(ctx, added.ID, []string{"http://localhost:7005"}); err != nil {
		t.Fatal(err)
	}
	listed := must[[]client.Member](t)(members.List(ctx))
	at := slices.IndexFunc(listed, func(each client.Member) bool { return each.ID == added.ID })
	if len(listed) != 4 || at < 0 || !slices.Equal(listed[at].PeerURLs, []string{"http://localhost:7005"}) {
		t.Fatalf("other members: %+v", listed)
	}
	if err := members.Remove(ctx, added.ID); err != nil {
		t.Fatal(err)
	}
	if version, err := connected.GetVersion(ctx); err != nil || version.Server == "" || version.Cluster == "" {
		t.Fatal("no version: ", version, err)
	}
}
