//go:build lab

package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
)

const (
	defaultLeakedDomains     = 1000
	productionKeyStock       = 64 // the keys that each node keeps ready: as many as a real node, and more than in authd dev
	leakRotationPollInterval = 5 * time.Second
	leakRotationTimeout      = 30 * time.Minute
)

// TestStoreLeakedOfAFleet replaces all keys of a fleet by keys of the real key generators, and measures how long that takes. The fleet's first keys are lab
// keys, so that only the emergency takes its time: about 45 ms a domain by the
// processors that there are, and six minutes of caches.
//
//	AUTHD_FLEET=10000 go test -tags lab ./internal/e2e -run StoreLeaked -v -timeout 60m
func TestLeakedKeyStoreRotation(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	domains := defaultLeakedDomains
	if text := os.Getenv(bulkDomainsEnvVar); text != "" {
		var err error
		if domains, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	c := l.startDev(l.buildAuthd("lab"))
	c.importDomains(domains, "delegated")
	c.dev.SignalAndWait(syscall.SIGTERM)
	for node := 1; node <= numLabNodes; node++ {
		useProductionKeyStock(t, filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", node)))
	}
	// The same cluster with a binary that has no lab keys.
	c.binary = l.buildAuthd("")
	c.restartDev()

	var r api.BulkRotation
	c.mustRequest(1, "POST", "/v1/rotations", map[string]any{
		"scope": map[string]any{"pool": "default"}, "emergency": true, "compromised": "store", "old": "revoke", "reason": "a backup was public",
	}, &r)
	t.Logf("%d domains; expected to take %s", domains, r.ETA.Sub(r.StartedAt))
	for id := r.ID; r.EndedAt == nil; {
		time.Sleep(leakRotationPollInterval)
		r = api.BulkRotation{}
		c.mustRequest(1, "GET", "/v1/rotations/"+id, nil, &r)
		if time.Since(r.StartedAt) > leakRotationTimeout {
			t.Fatalf("after %s: %+v", leakRotationTimeout, r)
		}
	}
	t.Logf("it took %s", r.EndedAt.Sub(r.StartedAt))
	if r.Switched != domains {
		t.Errorf("%d of %d domains have a new key", r.Switched, domains)
	}
}

// stockUp gives a node of authd dev the stock of a real one.
func useProductionKeyStock(t *testing.T, path string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	found := false
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "stock") {
			line, found = fmt.Sprintf("stock = %d\n", productionKeyStock), true
		}
		lines = append(lines, line)
	}
	if !found {
		t.Fatalf("no stock in %s", path)
	}
	if err := os.WriteFile(path, []byte(strings.Join(lines, "")), 0o644); err != nil {
		t.Fatal(err)
	}
}

// restartDev starts authd dev again on its directory.
func (c *cluster) restartDev() {
	c.Helper()
	c.dev = c.startProcess("dev-again", exec.Command(c.binary, "dev", "--data", c.dir, "--empty"))
	c.Cleanup(func() { c.dev.SignalAndWait(syscall.SIGTERM) })
	c.eventually(labStartTimeout, "authd dev printing ready again", func() error {
		text, err := os.ReadFile(c.dev.LogFile)
		if err == nil && !strings.Contains("\n"+string(text), "\nready\n") {
			err = fmt.Errorf("no such line yet")
		}
		return err
	})
}
