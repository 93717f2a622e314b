package certificates

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

var (
	bin    = flag.String("bin", "", "the directory with etcd, etcdctl, cfssl and cfssljson")
	server = flag.String("server", "", "Quorate's binary")
)

const patience = 30 * time.Second

// A row is a certificate of table.sh, and who accepts it from a client and from a server: yes, no, or etcd alone.
type row struct {
	name, asClient, asServer string
	pair                     tls.Certificate
}

// An implementation is etcd or Quorate, with the directory of the certificates.
type implementation struct {
	name, directory string
	server, ctl     []string
}

func TestHandshakes(t *testing.T) {
	directory := t.TempDir()
	var rows []row
	for line := range strings.Lines(shell(t, directory, must(filepath.Abs("table.sh")), "PATH="+*bin+":"+os.Getenv("PATH"))) {
		words := strings.Fields(line)
		rows = append(rows, row{words[0], words[1], words[2], readPair(filepath.Join(directory, words[0]))})
	}
	for _, each := range []implementation{
		{"etcd", directory, []string{filepath.Join(*bin, "etcd")}, []string{filepath.Join(*bin, "etcdctl")}},
		{"quorate", directory, []string{*server}, []string{*server, "ctl"}},
	} {
		t.Run(each.name+"/listeners", func(t *testing.T) { each.listeners(t, rows) })
		t.Run(each.name+"/member", func(t *testing.T) { each.member(t, rows) })
		t.Run(each.name+"/ctl", func(t *testing.T) { each.client(t, rows) })
	}
	_, log, err := try(directory, `"$SERVER" ctl --endpoints=https://127.0.0.1:`+freePorts(1)[0]+" --cert=rsa-1024.pem --key=rsa-1024.key get k", "SERVER="+*server)
	if err == nil || !strings.Contains(log, "rsa-1024.key: x509: RSA keys below 2048 bits are refused") {
		t.Errorf("the refusal of an own short key lacks the file or the cause: %s", log)
	}
	t.Logf("%d certificates", len(rows))
}

func (i implementation) expect(t *testing.T, what, expected string, err error) {
	if (err == nil) != (expected == "yes" || expected == i.name) {
		t.Errorf("%s: accepted should be %q, but the error is %v", what, expected, err)
	}
}

// listeners shows each certificate to the client port and to the peer port.
func (i implementation) listeners(t *testing.T, rows []row) {
	client, peer := i.start(t, "")
	own := readPair(filepath.Join(i.directory, "member"))
	eventually(t, "the member serves", func() bool { return get(client, own, tls.VersionTLS13) == nil })
	for _, row := range rows {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			i.expect(t, row.name+" at the client port, "+tls.VersionName(version), row.asClient, get(client, row.pair, version))
			i.expect(t, row.name+" at the peer port, "+tls.VersionName(version), row.asClient, get(peer, row.pair, version))
		}
	}
}

// member starts one whose peers each have one of the certificates.
func (i implementation) member(t *testing.T, rows []row) {
	peers, outcomes := "", map[string]func() error{}
	for _, row := range rows {
		url, outcome := serve(t, row.pair)
		peers, outcomes[row.name] = peers+","+row.name+"="+url, outcome
	}
	i.start(t, peers)
	for _, row := range rows {
		i.expect(t, row.name, row.asServer, outcomes[row.name]())
	}
}

func (i implementation) client(t *testing.T, rows []row) {
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			url, outcome := serve(t, row.pair)
			background(t, i.directory, nil, append(i.ctl, "--cacert=trusted.pem", "--endpoints="+url, "get", "k")...)
			i.expect(t, row.name, row.asServer, outcome())
		})
	}
}

func (i implementation) start(t *testing.T, peers string) (client, peer string) {
	ports := freePorts(2)
	client, peer = "https://127.0.0.1:"+ports[0], "https://127.0.0.1:"+ports[1]
	flags := []string{"--name=own", "--data-dir=" + t.TempDir() + "/data", "--initial-cluster=own=" + peer + peers,
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client, "--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer}
	for _, flag := range []string{"cert-file=member.pem", "key-file=member.key", "trusted-ca-file=trusted.pem", "client-cert-auth"} {
		flags = append(flags, "--"+flag, "--peer-"+flag)
	}
	background(t, i.directory, nil, append(i.server, flags...)...)
	return client, peer
}

// serve shows pair to whoever connects. The function waits for the result of the first handshake.
func serve(t *testing.T, pair tls.Certificate) (string, func() error) {
	config := &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &pair, nil }, NextProtos: []string{"h2", "http/1.1"}}
	listener := must(tls.Listen("tcp", "127.0.0.1:0", config))
	t.Cleanup(func() { listener.Close() })
	outcome := make(chan error, 1)
	go func() {
		if connection, err := listener.Accept(); err == nil {
			outcome <- connection.(*tls.Conn).Handshake()
			connection.Close()
		}
	}()
	return "https://" + listener.Addr().String(), func() error {
		eventually(t, "a connection", func() bool { return len(outcome) > 0 })
		return <-outcome
	}
}

func get(url string, pair tls.Certificate, version uint16) error {
	// The pair is shown whichever CAs the server asks for. The server's own certificate is not the subject here.
	config := &tls.Config{InsecureSkipVerify: true, MaxVersion: version,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }}
	client := http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	response, err := client.Get(url + "/version")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("status %s", response.Status)
	}
	return nil
}

// readPair reads NAME.pem and NAME.key. Unlike crypto/tls, it does not refuse malformed certificates.
func readPair(name string) (pair tls.Certificate) {
	for block, rest := pem.Decode(must(os.ReadFile(name + ".pem"))); block != nil; block, rest = pem.Decode(rest) {
		pair.Certificate = append(pair.Certificate, block.Bytes)
	}
	switch block, _ := pem.Decode(must(os.ReadFile(name + ".key"))); block.Type {
	case "RSA PRIVATE KEY":
		pair.PrivateKey = must(x509.ParsePKCS1PrivateKey(block.Bytes))
	case "EC PRIVATE KEY":
		pair.PrivateKey = must(x509.ParseECPrivateKey(block.Bytes))
	default:
		pair.PrivateKey = must(x509.ParsePKCS8PrivateKey(block.Bytes))
	}
	return pair
}

// shell runs commands, and returns what they print.
func shell(t *testing.T, directory, commands string, environment ...string) string {
	output, log, err := try(directory, commands, environment...)
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", commands, err, output, log)
	}
	return output
}

func try(directory, commands string, environment ...string) (output, log string, err error) {
	var stderr bytes.Buffer
	command := exec.Command("bash", "-euo", "pipefail", "-c", commands)
	command.Dir, command.Env, command.Stderr = directory, append(os.Environ(), environment...), &stderr
	stdout, err := command.Output()
	return string(stdout), stderr.String(), err
}

// background runs a program until the test ends, and returns the file with its log.
func background(t *testing.T, directory string, environment []string, words ...string) string {
	log := must(os.Create(filepath.Join(t.TempDir(), "log")))
	command := exec.Command(words[0], words[1:]...)
	// No variable of the caller, such as a proxy, reaches it.
	command.Dir, command.Env, command.Stdout, command.Stderr = directory, append([]string{}, environment...), log, log
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	must(0, command.Start())
	t.Cleanup(func() {
		must(0, syscall.Kill(-command.Process.Pid, syscall.SIGKILL))
		_ = command.Wait() // It reports the signal.
		if text := must(os.ReadFile(log.Name())); t.Failed() {
			t.Logf("the end of the log of %s:\n%s", words[0], text[max(0, len(text)-3000):])
		}
	})
	return log.Name()
}

func freePorts(count int) (ports []string) {
	for range count {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		defer listener.Close()
		ports = append(ports, fmt.Sprint(listener.Addr().(*net.TCPAddr).Port))
	}
	return ports
}

func eventually(t *testing.T, what string, holds func() bool) {
	for end := time.Now().Add(patience); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited in vain for: %s", what)
		}
	}
}
