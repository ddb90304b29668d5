package cluster

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A secretFragment is a piece of a private key in one of the encodings in which it might leak.
type secretFragment struct {
	desc  string
	bytes []byte
}

// secretFragmentSize is the length in bytes of a fragment before encoding. It is short enough to
// detect a partial leak, and long enough never to match by chance.
const secretFragmentSize = 24

// secretFragments splits secret into fragments, and returns each as raw bytes, in hex, and in
// base64 at the three alignments that it can have within longer data.
func secretFragments(desc string, secret []byte) (fragments []secretFragment) {
	for offset := 0; offset+secretFragmentSize <= len(secret); offset += secretFragmentSize {
		part := secret[offset : offset+secretFragmentSize]
		fragments = append(fragments, secretFragment{desc, part},
			secretFragment{desc + " in hex", []byte(hex.EncodeToString(part))},
			secretFragment{desc + " in upper-case hex", []byte(strings.ToUpper(hex.EncodeToString(part)))})
		for shift := range 3 {
			for name, encoding := range map[string]*base64.Encoding{
				"base64":    base64.StdEncoding,
				"base64url": base64.URLEncoding,
			} {
				text := encoding.EncodeToString(append(make([]byte, shift), part...))
				// Omit the characters that depend on the surrounding bytes.
				first := (shift*8 + 5) / 6
				last := (shift + secretFragmentSize) * 8 / 6
				fragments = append(fragments,
					secretFragment{fmt.Sprintf("%s in %s", desc, name), []byte(text[first:last])})
			}
		}
	}
	return fragments
}

// privateKeyFragments returns fragments of the secret components of a private key. The key is in
// the format that signers fetch: PEM, or an Ed25519 seed in base64.
func privateKeyFragments(l *testnet.Lab, text string) (fragments []secretFragment) {
	l.Helper()
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		seed, err := base64.StdEncoding.DecodeString(text)
		if err != nil || len(seed) != ed25519.SeedSize {
			l.Fatalf("the signing key is neither PEM nor a seed: %v", err)
		}
		return secretFragments("seed", seed)
	}
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		l.Fatal(err)
	}
	switch k := private.(type) {
	case *rsa.PrivateKey:
		fragments = append(fragments, secretFragments("prime p", k.Primes[0].Bytes())...)
		fragments = append(fragments, secretFragments("prime q", k.Primes[1].Bytes())...)
		fragments = append(fragments, secretFragments("exponent d", k.D.Bytes())...)
		fragments = append(fragments, secretFragments("exponent d mod p-1", k.Precomputed.Dp.Bytes())...)
		fragments = append(fragments, secretFragments("exponent d mod q-1", k.Precomputed.Dq.Bytes())...)
		fragments = append(fragments, secretFragments("inverse of q", k.Precomputed.Qinv.Bytes())...)
	case ed25519.PrivateKey:
		fragments = append(fragments, secretFragments("seed", k.Seed())...)
	default:
		l.Fatalf("signing key has type %T, want RSA or Ed25519", k)
	}
	return fragments
}

// findFragmentsInFile returns a description of each fragment that occurs in a file, even if line
// breaks interrupt it.
func findFragmentsInFile(l *testnet.Lab, path string, fragments []secretFragment) (found []string) {
	l.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		l.Fatal(err)
	}
	joined := bytes.ReplaceAll(bytes.ReplaceAll(content, []byte("\n"), nil), []byte("\r"), nil)
	for _, n := range fragments {
		if bytes.Contains(content, n.bytes) || bytes.Contains(joined, n.bytes) {
			found = append(found, fmt.Sprintf("%s: %s", filepath.Base(path), n.desc))
		}
	}
	return found
}

// TestNoPlaintextPrivateKeysOnDisk adds domains and algorithms, and saves a backup. It then searches
// every file that the cluster wrote for every private key that it delivered.
func TestNoPlaintextPrivateKeysOnDisk(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	t.Setenv("AUTHD_LAB_SIGNING", "1")
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	c.AddPoolsAndTenant("default")
	c.Request(1, "PATCH", "/v1/pools/other?wait=propagated", map[string]any{
		"spf": []string{"ip4:198.51.100.0/24"}, "spf_all": "~all",
		"mx":         []string{"10 mx1.p-dns.test."},
		"tracking":   []string{"192.0.2.80"},
		"algorithms": []string{"ed25519"},
	}, nil)
	var secrets []secretFragment
	keys := map[string]bool{}
	collect := func(domain string) {
		for _, k := range c.SigningKeys(1, domain) {
			if !keys[string(k.PrivateKey)] {
				keys[string(k.PrivateKey)] = true
				secrets = append(secrets, privateKeyFragments(l, string(k.PrivateKey))...)
			}
		}
	}
	for i, pool := range []string{"default", "default", "other", "other"} {
		mode := []string{"delegated", "cname"}[i%2]
		domain := fmt.Sprintf("send%d.customer.test", i)
		body := map[string]any{"tenant": "acme", "from": domain, "mode": mode, "pool": pool}
		c.Request(1, "POST", "/v1/domains?wait=propagated", body, nil)
		c.WaitForStandby(domain)
		collect(domain)
	}
	// The leader generates the keys that delegated domains get for another algorithm.
	delegated := map[string]string{"default": "send0.customer.test", "other": "send2.customer.test"}
	for pool, domain := range delegated {
		c.Request(1, "PATCH", "/v1/pools/"+pool, map[string]any{"algorithms": []string{"rsa", "ed25519"}}, nil)
		c.Eventually(testbed.Timeout, "two standby keys of "+domain, func() error {
			if n := len(c.KeysInStage(1, domain, api.KeyStandby)); n != 2 {
				return fmt.Errorf("got %d", n)
			}
			return nil
		})
	}
	c.RestartWithClockOffset(2 * time.Hour) // the new keys wait for DNS caches
	for _, domain := range delegated {
		c.Eventually(testbed.Timeout, "two signing keys of "+domain, func() error {
			if n := len(c.SigningKeys(1, domain)); n != 2 {
				return fmt.Errorf("got %d", n)
			}
			return nil
		})
		collect(domain)
	}
	const wantKeys = 2 + 1 + 2 + 1
	if len(keys) != wantKeys {
		l.Fatalf("fetched %d distinct private keys, want %d", len(keys), wantKeys)
	}
	backup := filepath.Join(l.Dir, "saved.snapshot")
	if out, err := c.TryCLI(1, "backup", "save", backup); err != nil {
		l.Fatalf("saving a snapshot: %v\n%s", err, out)
	}

	// As a positive control, check that the search finds a key that is present.
	for key := range keys {
		controlFile := filepath.Join(l.Dir, "decoy")
		if err := os.WriteFile(controlFile, []byte("x"+key), 0o600); err != nil {
			l.Fatal(err)
		}
		if len(findFragmentsInFile(l, controlFile, privateKeyFragments(l, key))) == 0 {
			l.Fatal("search found nothing in a file that holds the key, want a match")
		}
		if err := os.Remove(controlFile); err != nil {
			l.Fatal(err)
		}
	}

	// Restart, so that logs are compacted, markers are written and child processes have exited.
	for i := 1; i <= testbed.NumNodes; i++ {
		c.Nodes[i].SignalAndWait(syscall.SIGTERM)
		c.StartNode(i)
	}
	c.WaitForLeader(1, 2, 3)
	for i := 1; i <= testbed.NumNodes; i++ {
		c.Nodes[i].SignalAndWait(syscall.SIGKILL) // a running node may rename a listed file
	}
	files := dataFiles(c)
	var found []string
	logs := 0
	for _, path := range files {
		if strings.HasSuffix(path, "raft.db") {
			logs++
		}
		found = append(found, findFragmentsInFile(l, path, secrets)...)
	}
	if logs != testbed.NumNodes {
		l.Fatalf("searched %d Raft logs, want %d", logs, testbed.NumNodes)
	}
	if len(found) > 0 {
		l.Fatalf("found plaintext private keys, want none:\n%s", strings.Join(found, "\n"))
	}
	t.Logf("found no fragment of %d private keys in %d files (%d fragments searched)",
		len(keys), len(files), len(secrets))
}

// dataFiles returns the paths of all files that the cluster wrote, including its processes' output.
func dataFiles(c *testbed.Cluster) (files []string) {
	c.Helper()
	err := filepath.WalkDir(c.Dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		c.Fatal(err)
	}
	return files
}
