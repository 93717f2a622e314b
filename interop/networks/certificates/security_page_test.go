package certificates

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestSecurityPage runs the manual's commands for TLS and users, with loopback addresses and free ports.
func TestSecurityPage(t *testing.T) {
	directory, programs, ports := t.TempDir(), t.TempDir(), freePorts(2)
	must(0, os.Symlink(*server, filepath.Join(programs, "quorate")))
	network := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), 1+rand.IntN(254))
	// On one machine, every connection comes from 127.0.0.1, which the certificates of members name, too.
	here := strings.NewReplacer("10.0.0.", network, ":2379", ":"+ports[0], ":2380", ":"+ports[1])
	blocks := map[string]string{}
	listed := must(exec.Command("python3", "../../runner/manual.py", "certificates").Output())
	must(0, json.Unmarshal(listed, &blocks))
	for name, commands := range blocks {
		blocks[name] = here.Replace(commands)
	}
	block := func(name string) string {
		commands, ok := blocks[name]
		if delete(blocks, name); !ok {
			t.Fatalf("the page has no block %q", name)
		}
		return commands
	}
	path := "PATH=" + programs + ":" + os.Getenv("PATH")

	shell(t, directory, block("tls-certificates"), path)
	for _, file := range must(filepath.Glob(filepath.Join(directory, "certs", "*.env"))) {
		must(0, os.WriteFile(file, []byte(here.Replace(string(must(os.ReadFile(file))))), 0o644))
	}
	var logs []string
	start := block("tls-member")
	for number := 1; number <= 3; number++ {
		environment := []string{path, "HOME=" + directory, fmt.Sprint("NAME=m", number)}
		logs = append(logs, background(t, directory, environment, "bash", "-euc", start))
	}
	allLog := func(text string) func() bool {
		return func() bool {
			for _, log := range logs {
				if !strings.Contains(string(must(os.ReadFile(log))), text) {
					return false
				}
			}
			return true
		}
	}
	eventually(t, "all members serve", allLog("serving client traffic securely"))
	client := block("tls-client")
	shell(t, directory, client+block("tls-users"), path)
	asApp := func(words string) (string, error) {
		output, log, err := try(directory, ". certs/app.env; quorate ctl "+words, path)
		return output + log, err
	}
	if output, err := asApp("get /app/greeting"); err != nil || !strings.Contains(output, "hello") {
		t.Errorf("app cannot read its key: %s", output)
	}
	if output, _ := asApp("get /other"); !strings.Contains(output, "permission denied") {
		t.Errorf("app reads other keys: %s", output)
	}
	reopen := "quorate ctl auth disable; quorate ctl user delete root\n"
	shell(t, directory, client+reopen+block("tls-enable"), path)
	shell(t, directory, block("tls-revoke"), path)
	eventually(t, "all members have the new list", allLog("using changed TLS files"))
	if output, err := asApp("--command-timeout=1s get /app/greeting"); err == nil || !strings.Contains(output, "remote error: tls") {
		t.Errorf("app is not refused: %s", output)
	}
	for _, name := range []string{"tls-new-ca", "tls-renew", "tls-drop-ca"} {
		changes := func(log string) int {
			return strings.Count(string(must(os.ReadFile(log))), "using changed TLS files")
		}
		before := map[string]int{}
		for _, log := range logs {
			before[log] = changes(log)
		}
		shell(t, directory, block(name), path)
		for _, log := range logs {
			eventually(t, "the member has the files of "+name, func() bool { return changes(log) > before[log] })
		}
		shell(t, directory, client, path)
	}
	if output, err := asApp("--command-timeout=1s get /app/greeting"); err == nil {
		t.Errorf("the new CA lets app in again: %s", output)
	}
	for _, log := range logs {
		if text := string(must(os.ReadFile(log))); strings.Contains(text, "own certificate will be refused") {
			t.Errorf("a member warns about its certificate:\n%s", text)
		}
	}
	for name := range blocks {
		t.Errorf("the block %q is not run", name)
	}
}
