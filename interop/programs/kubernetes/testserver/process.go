// Package testserver takes the place of k8s.io/apiserver/pkg/storage/etcd3/testserver. Instead of an embedded etcd, each
// test gets a process of the binary that $SERVER names. Tests still describe their server with an embed.Config.
// If $THROUGH is relayed or shared, clients reach the server through a gRPC proxy of the same binary.
// If $VOTERS names a binary, the server is a replica in a cluster whose only voter is a process of that binary.
package testserver

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

const (
	startTimeout = 30 * time.Second
	stopTimeout  = 10 * time.Second
)

// The fields of embed.Config that reach the server. A test that changes another one fails.
var forwardedFields = []string{
	"Dir", "ListenClientUrls", "AdvertiseClientUrls", "ListenPeerUrls", "ClientTLSInfo", "QuotaBackendBytes",
	"WatchProgressNotifyInterval",
}

var openWatchStreams = regexp.MustCompile(`quorate_proxy_watch_streams\{mode="(\w+)"\} [1-9]`)

// Tests run in parallel, and the kernel may offer a port again before its server has bound it.
var usedAddresses sync.Map

// NewTestConfig returns etcd's defaults with a temporary directory and free loopback ports.
func NewTestConfig(t testing.TB) *embed.Config {
	config := embed.NewConfig()
	config.Dir = t.TempDir() + "/data"
	config.ListenPeerUrls = []url.URL{freeURL(t)}
	config.ListenClientUrls = []url.URL{freeURL(t)}
	config.AdvertiseClientUrls = slices.Clone(config.ListenClientUrls)
	return config
}

// RunEtcd starts a server that lives as long as the test, and returns a client of it. A nil config means NewTestConfig.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	t.Helper()
	if config == nil {
		config = NewTestConfig(t)
	}
	checkFields(t, config)
	serverFlags := flags(config)
	voters := os.Getenv("VOTERS")
	if voters != "" {
		serverFlags = append(serverFlags, startVoter(t, voters, config)...)
	}
	start(t, "server", os.Getenv("SERVER"), serverFlags, config.ListenClientUrls[0].Host)
	endpoint := config.AdvertiseClientUrls[0]
	if mode := os.Getenv("THROUGH"); mode != "" {
		endpoint = startProxy(t, config, mode)
	}

	options := clientv3.Config{Endpoints: []string{endpoint.String()}, Logger: zap.NewNop()}
	if !config.ClientTLSInfo.Empty() {
		var err error
		options.TLS, err = config.ClientTLSInfo.ClientConfig()
		check(t, err)
	}
	client, err := kubernetes.New(options)
	check(t, err)
	t.Cleanup(func() { client.Close() })

	// A read waits for the election, and leaves the revision as it is.
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	_, err = client.KV.Get(ctx, "ready")
	check(t, err)
	if voters != "" {
		status, err := client.Status(ctx, endpoint.String())
		check(t, err)
		if !status.IsLearner {
			t.Fatal("the server under test is not a learner")
		}
	}

	// Tests that count requests assert that the client has these types.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = lists, storagetesting.NewKVRecorder(client.KV, lists)
	return client
}

func checkFields(t testing.TB, config *embed.Config) {
	given, defaults := reflect.ValueOf(config).Elem(), reflect.ValueOf(embed.NewConfig()).Elem()
	for field, value := range given.Fields() {
		if !field.IsExported() || slices.Contains(forwardedFields, field.Name) {
			continue
		}
		// Two feature gates are never deeply equal, but they print their settings.
		actual, expected := value.Interface(), defaults.FieldByIndex(field.Index).Interface()
		if !reflect.DeepEqual(actual, expected) && fmt.Sprint(actual) != fmt.Sprint(expected) {
			t.Fatalf("the test sets %s, which interop/programs/kubernetes/testserver does not pass to the server", field.Name)
		}
	}
}

func flags(config *embed.Config) []string {
	peer := config.ListenPeerUrls[0].String()
	return []string{
		"--log-level=warn",
		// As in Kubernetes' own runs: no test restarts its server, and many have deadlines.
		"--unsafe-no-fsync",
		"--data-dir=" + config.Dir,
		"--listen-client-urls=" + config.ListenClientUrls[0].String(),
		"--advertise-client-urls=" + config.AdvertiseClientUrls[0].String(),
		"--listen-peer-urls=" + peer,
		"--initial-advertise-peer-urls=" + peer,
		"--initial-cluster=default=" + peer,
		"--cert-file=" + config.ClientTLSInfo.CertFile,
		"--key-file=" + config.ClientTLSInfo.KeyFile,
		"--trusted-ca-file=" + config.ClientTLSInfo.TrustedCAFile,
		fmt.Sprint("--quota-backend-bytes=", config.QuotaBackendBytes),
		fmt.Sprint("--watch-progress-notify-interval=", config.WatchProgressNotifyInterval),
	}
}

// startVoter starts a cluster of one voter, adds a learner, and returns the flags with which that learner joins as a replica.
func startVoter(t testing.TB, binary string, replica *embed.Config) []string {
	config := NewTestConfig(t)
	config.QuotaBackendBytes = replica.QuotaBackendBytes
	address, peer := config.ListenClientUrls[0].Host, replica.ListenPeerUrls[0].String()
	start(t, "voter", binary, flags(config), address)

	client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
	check(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	_, err = client.Get(ctx, "ready")
	check(t, err)
	_, err = client.MemberAddAsLearner(ctx, []string{peer})
	check(t, err)
	return []string{
		"--replica",
		"--name=replica",
		"--initial-cluster-state=existing",
		"--initial-cluster=default=" + config.ListenPeerUrls[0].String() + ",replica=" + peer,
	}
}

// startProxy returns the URL of a new proxy. It has the server's TLS settings on both sides.
func startProxy(t testing.TB, config *embed.Config, mode string) url.URL {
	server, proxy, metrics, tls := config.AdvertiseClientUrls[0], freeURL(t), freeURL(t), config.ClientTLSInfo
	proxy.Scheme = server.Scheme
	start(t, "proxy", os.Getenv("SERVER"), []string{
		"grpc-proxy", "start",
		"--endpoints=" + server.String(),
		"--listen-addr=" + proxy.Host,
		"--advertise-client-url=",
		"--metrics-addr=" + metrics.String(),
		"--shared-watch-streams-min=" + map[string]string{"shared": "0", "relayed": "1000000"}[mode],
		"--cert-file=" + tls.CertFile, "--key-file=" + tls.KeyFile, "--trusted-ca-file=" + tls.TrustedCAFile,
		"--cert=" + tls.CertFile, "--key=" + tls.KeyFile, "--cacert=" + tls.TrustedCAFile,
	}, proxy.Host)

	// The metric counts open streams, so it is sampled while the test runs. storage.py counts the lines.
	var sampling sync.WaitGroup
	t.Cleanup(sampling.Wait)
	ctx := t.Context()
	sampling.Go(func() {
		seen := map[string]bool{}
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			for _, match := range openWatchStreams.FindAllStringSubmatch(page(ctx, metrics.String()+"/proxy/metrics"), -1) {
				seen[match[1]] = true
			}
		}
		for mode := range seen {
			t.Logf("the proxy had %s watch streams", mode)
		}
	})
	return proxy
}

// page returns as much of a page as it can get.
func page(ctx context.Context, url string) string {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return string(text)
}

// start returns when the process accepts connections at address. The test fails if the process ends before it.
func start(t testing.TB, role, binary string, flags []string, address string) {
	ctx, stop := context.WithCancel(context.Background())
	var log bytes.Buffer
	server := exec.CommandContext(ctx, binary, flags...)
	server.Stdout, server.Stderr = &log, &log
	server.Cancel = func() error { return server.Process.Signal(syscall.SIGTERM) }
	server.WaitDelay = stopTimeout
	// A test binary that panics or times out runs no cleanup.
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	t.Cleanup(stop)
	check(t, server.Start())
	// storage.py counts these lines, to be sure that the tests use this package.
	t.Logf("started the %s under test", role)

	ended := make(chan error, 1)
	go func() { ended <- server.Wait() }()
	t.Cleanup(func() {
		if len(ended) > 0 {
			t.Errorf("the %s ended before the test: %s", role, server.ProcessState)
		}
		stop()
		<-ended
		if t.Failed() {
			t.Logf("log of the %s:\n%s", role, &log)
		}
	})

	// gRPC would pause for a second after a refused connection.
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(5 * time.Millisecond) {
		connection, err := net.Dial("tcp", address)
		if err == nil {
			connection.Close()
			return
		}
		if len(ended) > 0 || time.Now().After(deadline) {
			t.Fatalf("the %s does not listen: %v", role, err)
		}
	}
}

func freeURL(t testing.TB) url.URL {
	for {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		check(t, err)
		address := listener.Addr().String()
		check(t, listener.Close())
		if _, used := usedAddresses.LoadOrStore(address, true); !used {
			return url.URL{Scheme: "http", Host: address}
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
