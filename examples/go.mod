module quorate/examples

go 1.27.0

require (
	github.com/coreos/go-etcd v2.0.0+incompatible
	github.com/coreos/go-systemd/v22 v22.8.0
	github.com/vulcand/oxy/v2 v2.4.0
	github.com/vulcand/predicate v1.3.0
	go.etcd.io/etcd/client/v2 v2.305.37
)

require (
	github.com/HdrHistogram/hdrhistogram-go v1.4.0 // indirect
	github.com/coreos/go-semver v0.3.0 // indirect
	github.com/gravitational/trace v1.5.4 // indirect
	github.com/json-iterator/go v1.1.11 // indirect
	github.com/modern-go/concurrent v0.0.0-20180306012644-bacd9c7ef1dd // indirect
	github.com/modern-go/reflect2 v1.0.1 // indirect
	github.com/segmentio/fasthash v1.0.3 // indirect
	go.etcd.io/etcd/api/v3 v3.5.37 // indirect
	go.etcd.io/etcd/client/pkg/v3 v3.5.37 // indirect
)
