//go:build tools

// Package reference pins an etcd 3.5 whose bucket of members misses promotions. The script ../build-older
// makes its binaries.
package reference

import (
	_ "go.etcd.io/etcd/etcdutl/v3"
	_ "go.etcd.io/etcd/server/v3"
)
