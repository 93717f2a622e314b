//go:build tools

// Package reference pins the real etcd 3.5 that clusters of ours are mixed with. The script ../build-older
// makes its binaries.
package reference

import (
	_ "go.etcd.io/etcd/etcdutl/v3"
	_ "go.etcd.io/etcd/server/v3"
)
