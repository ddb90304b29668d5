//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
)

// configCorruptions are functions that make a configuration file invalid in different ways.
var configCorruptions = [...]func(text []byte) []byte{
	func(text []byte) []byte { return nil },
	func(text []byte) []byte { return text[:len(text)/3] },
	func(text []byte) []byte { return bytes.Replace(text, []byte("[dns]"), []byte("[dsn]"), 1) },
	func(text []byte) []byte {
		return bytes.Replace(text, []byte(`"0.0.0.0:53"`), []byte(`"0.0.0.0;53"`), 1)
	},
	func(text []byte) []byte { return bytes.Replace(text, []byte(`"kek"`), []byte(`kek`), 1) },
}

// breakConfig makes the same invalid change to every node's configuration. The check must fail,
// and a restart must bring each node back with its last good configuration.
func breakConfig(ctx context.Context, t *trial) (err error) {
	corrupt := configCorruptions[t.random.IntN(len(configCorruptions))]
	originals := make(map[*node][]byte)
	defer func() {
		for n, text := range originals {
			err = errors.Join(err, os.WriteFile(n.configPath, text, 0o600))
		}
	}()
	t.workload.markFaultStart()
	for _, n := range t.nodes {
		if originals[n], err = os.ReadFile(n.configPath); err != nil {
			return err
		}
		if err := os.WriteFile(n.configPath, corrupt(originals[n]), 0o600); err != nil {
			return err
		}
	}
	for _, n := range t.nodes {
		if _, err := t.runAuthd(ctx, n, "serve", "--check", "--config", n.configPath); err == nil {
			return fmt.Errorf("%s: serve --check accepts an invalid configuration", n)
		}
		n.faulty.Store(true)
	}
	if err := t.restartAll(); err != nil {
		return err
	}
	if err := t.waitRecovered(ctx, t.nodes...); err != nil {
		return err
	}
	if err := t.writeThroughEachNode(ctx, t.nodes...); err != nil {
		return err
	}
	if err := t.waitUsingOlderConfig(ctx, true); err != nil {
		return err
	}
	for n, text := range originals {
		if err := os.WriteFile(n.configPath, text, 0o600); err != nil {
			return err
		}
	}
	if err := rollingRestart(ctx, t); err != nil {
		return err
	}
	return t.waitUsingOlderConfig(ctx, false)
}

// waitUsingOlderConfig waits until all nodes (if want is true) or no nodes (if it is false) report
// that they are running with a previous configuration.
func (t *trial) waitUsingOlderConfig(ctx context.Context, want bool) error {
	for _, n := range t.nodes {
		err := waitFor(ctx, recoveryTimeout, n.id()+" to report its configuration status", func() error {
			r, err := n.cluster.request(ctx, n, http.MethodGet, "/v1/status", nil, nil)
			if err != nil {
				return err
			}
			if got := strings.Contains(string(r.body), "previous configuration"); got != want {
				return fmt.Errorf("/v1/status returned: %s", r.body)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
