//go:build lab

package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
)

const (
	defaultLeakTestDomains     = 1000
	productionSpareKeysPerNode = 64 // spare keys per node; authd dev keeps fewer
	leakRotationPollInterval   = 5 * time.Second
	leakRotationTimeout        = 30 * time.Minute
)

// TestLeakedKeyStoreRotation measures how long the real key generators take to replace all leaked
// standbys. The initial keys are cheap lab keys, so only the rotation is slow: about 45 ms per
// domain, divided by the number of CPUs, plus ten minutes until the old standbys are revoked.
//
//	AUTHD_FLEET=10000 go test -tags lab ./internal/e2e -run LeakedKeyStore -v -timeout 60m
func TestLeakedKeyStoreRotation(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	domains := defaultLeakTestDomains
	if text := os.Getenv(bulkDomainsEnvVar); text != "" {
		var err error
		if domains, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	c := l.startAuthdDev(l.buildAuthd("lab"))
	c.importDomains(domains, "delegated")
	c.authdDevProcess.SignalAndWait(syscall.SIGTERM)
	for node := 1; node <= numLabNodes; node++ {
		useProductionSpareKeyCount(t, filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", node)))
	}
	// Restart the cluster with a binary that generates real keys.
	c.binary = l.buildAuthd("")
	c.restartAuthdDev()

	var r api.Rotation
	body := map[string]any{"pool": "default", "all_keys": true, "reason": "a backup was public"}
	c.mustRequest(1, "POST", "/v1/rotations/emergency", body, &r)
	isNew := func(k api.Key) bool { return k.Stage == api.KeyStandby && k.Since.After(r.StartedAt) }
	for replaced := 0; replaced < domains; {
		if time.Since(r.StartedAt) > leakRotationTimeout {
			t.Fatalf("%d of %d domains have a new key after %s", replaced, domains, leakRotationTimeout)
		}
		time.Sleep(leakRotationPollInterval)
		replaced = 0
		for _, raw := range c.listItems(1, "/v1/domains") {
			var d api.Domain
			c.decodeJSON(raw, &d)
			if slices.ContainsFunc(d.Keys, isNew) {
				replaced++
			}
		}
	}
	t.Logf("%d domains had a new key after %s", domains, time.Since(r.StartedAt))
}

// useProductionSpareKeyCount edits the configuration file of an authd dev node, so that it keeps as
// many spare keys as a production node.
func useProductionSpareKeyCount(t *testing.T, path string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	found := false
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "pregenerated_keys") {
			line = fmt.Sprintf("pregenerated_keys = %d\n", productionSpareKeysPerNode)
			found = true
		}
		lines = append(lines, line)
	}
	if !found {
		t.Fatalf("%s has no pregenerated_keys setting", path)
	}
	if err := os.WriteFile(path, []byte(strings.Join(lines, "")), 0o644); err != nil {
		t.Fatal(err)
	}
}

// restartAuthdDev starts authd dev again on its existing data directory.
func (c *cluster) restartAuthdDev() {
	c.Helper()
	c.authdDevProcess = c.startProcess("dev-again", exec.Command(c.binary, "dev", "--data-dir", c.dir, "--empty"))
	c.Cleanup(func() { c.authdDevProcess.SignalAndWait(syscall.SIGTERM) })
	c.eventually(labStartTimeout, "authd dev printing ready again", func() error {
		text, err := os.ReadFile(c.authdDevProcess.LogFile)
		if err == nil && !strings.Contains("\n"+string(text), "\nready\n") {
			err = fmt.Errorf("no ready line in the log yet")
		}
		return err
	})
}
