// Package telemetry sends a server's spans to the OTLP receiver of the OpenTelemetry Collector. It passes with etcd, too.
package telemetry

import (
	"context"
	"flag"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer/consumertest"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
	"go.uber.org/zap"
	"google.golang.org/grpc/metadata"
)

var server = flag.String("server", "", "the binary under test")

const (
	sampled   = "0af7651916cd43dd8448eb211c80319c"
	unsampled = "1af7651916cd43dd8448eb211c80319c"
	caller    = "b7ad6b7169203331"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func freeAddress(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer listener.Close()
	return listener.Addr().String()
}

func startReceiver(t *testing.T, address string) *consumertest.TracesSink {
	factory, sink := otlpreceiver.NewFactory(), new(consumertest.TracesSink)
	config := factory.CreateDefaultConfig()
	check(t, confmap.NewFromStringMap(map[string]any{"protocols::grpc::endpoint": address}).Unmarshal(config))
	receiver, err := factory.CreateTraces(t.Context(), receivertest.NewNopSettings(factory.Type()), config, sink)
	check(t, err)
	check(t, receiver.Start(t.Context(), componenttest.NewNopHost()))
	t.Cleanup(func() { receiver.Shutdown(context.Background()) })
	return sink
}

func startServer(t *testing.T, collector string, flags ...string) (*exec.Cmd, *clientv3.Client) {
	url, peer := "http://"+freeAddress(t), "http://"+freeAddress(t)
	process := exec.Command(*server, append(flags, "--data-dir", t.TempDir()+"/data", "--log-level=error",
		"--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer,
		"--enable-distributed-tracing", "--distributed-tracing-address", collector, "--distributed-tracing-instance-id=m1")...)
	process.Env = []string{"OTEL_BSP_SCHEDULE_DELAY=100", "OTEL_RESOURCE_ATTRIBUTES=site=east", "OTEL_EXPORTER_OTLP_HEADERS=tenant=blue"}
	process.Stderr = os.Stderr
	check(t, process.Start())
	t.Cleanup(func() { process.Process.Kill(); process.Wait() })
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	check(t, err)
	t.Cleanup(func() { client.Close() })
	return process, client
}

func put(t *testing.T, client *clientv3.Client, key string, pairs ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, err := client.Put(metadata.AppendToOutgoingContext(ctx, pairs...), key, "value")
	check(t, err)
}

// spansOfPut repeats act until the two spans of a put have arrived. It returns all spans by name.
func spansOfPut(t *testing.T, sink *consumertest.TracesSink, act func()) map[string][]ptrace.Span {
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		act()
		found := map[string][]ptrace.Span{}
		for _, traces := range sink.AllTraces() {
			for _, resource := range traces.ResourceSpans().All() {
				if all := resource.Resource().Attributes().AsRaw(); all["service.name"] != "etcd" || all["service.instance.id"] != "m1" || all["site"] != "east" {
					t.Fatalf("resource %v", all)
				}
				for _, scope := range resource.ScopeSpans().All() {
					for _, span := range scope.Spans().All() {
						found[span.Name()] = append(found[span.Name()], span)
					}
				}
			}
		}
		if found["put"] != nil && found["etcdserverpb.KV/Put"] != nil {
			return found
		}
	}
	t.Fatal("no spans")
	return nil
}

func TestSpansOfAPutAreInTheTraceOfTheClient(t *testing.T) {
	address := freeAddress(t)
	sink := startReceiver(t, address)
	_, client := startServer(t, address)
	put(t, client, "untraced")
	put(t, client, "unsampled", "traceparent", "00-"+unsampled+"-"+caller+"-00")
	put(t, client, "malformed", "traceparent", "00-"+caller)
	put(t, client, "traced", "traceparent", "00-"+sampled+"-"+caller+"-01")
	spans := spansOfPut(t, sink, func() {})
	call, operation := spans["etcdserverpb.KV/Put"][0], spans["put"][0]
	if len(spans["put"]) != 1 || operation.Attributes().AsRaw()["key"] != "traced" || operation.ParentSpanID() != call.SpanID() {
		t.Errorf("%d puts, the first with %v", len(spans["put"]), operation.Attributes().AsRaw())
	}
	if call.TraceID().String() != sampled || operation.TraceID() != call.TraceID() || call.ParentSpanID().String() != caller {
		t.Errorf("trace %v, parent %v", call.TraceID(), call.ParentSpanID())
	}
	if tenant := metadata.ValueFromIncomingContext(sink.Contexts()[0], "tenant"); len(tenant) != 1 || tenant[0] != "blue" {
		t.Errorf("the header tenant is %v", tenant)
	}
	all := call.Attributes().AsRaw()
	if call.Kind() != ptrace.SpanKindServer || all["rpc.system.name"] != "grpc" || all["rpc.method"] != call.Name() || all["rpc.response.status_code"] != "OK" {
		t.Errorf("%v span with %v", call.Kind(), all)
	}
}

func TestACollectorMayComeLater(t *testing.T) {
	address := freeAddress(t)
	_, client := startServer(t, address, "--distributed-tracing-sampling-rate=1000000")
	for range 100 {
		put(t, client, "early")
	}
	time.Sleep(500 * time.Millisecond)
	spansOfPut(t, startReceiver(t, address), func() { put(t, client, "late") })
}
