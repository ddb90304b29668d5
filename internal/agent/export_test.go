package agent

import (
	"crypto/ed25519"
	"encoding/base64"
	"io/fs"
	"os"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/agent/agenttest"
)

func TestExportHasEachDomainsOwnKeys(t *testing.T) {
	key := func(domain, selector, algorithm, text string) api.SigningKey {
		return api.SigningKey{Domain: domain, Selector: selector, Algorithm: algorithm, PrivateKey: api.SecretString(text)}
	}
	seed := base64.StdEncoding.EncodeToString(make([]byte, 32))
	edKey := key("ed.example", "e1", "ed25519", seed)
	edKey.PublicKey = base64.StdEncoding.EncodeToString(ed25519.NewKeyFromSeed(make([]byte, 32))[32:])
	c := agenttest.NewCluster()
	items := []api.FromDomainKeys{{From: "waits.example", NoKeyAction: api.NoKeyDeferMail}}
	for from, keys := range map[string][]api.SigningKey{
		"corp.example":          {key("corp.example", "s1", "rsa", "in DNS")},
		"a.corp.example":        {key("corp.example", "s1", "rsa", "of a namesake")},
		"z.corp.example":        {key("corp.example", "s1", "rsa", "of a namesake")},
		"ed.example":            {edKey, key("platform.example", "p1", "rsa", "cosigner")},
		"xn--bcher-kva.example": {key("xn--bcher-kva.example", "s2", "rsa", "books")},
	} {
		c.SigningDocsByDomain[from] = api.SigningDocument{Domain: keys[0].Domain, Selectors: keys}
		item := agenttest.FeedItem(from, keys[0].Selector)
		if item.Keys = new(c.SigningDocsByDomain[from]); from == "corp.example" {
			item.Keys = nil // the node that serves the feed cannot decrypt it
		}
		items = append(items, item)
	}
	c.FeedPages = map[string]api.SigningChanges{"": agenttest.FeedPage("", 1, items...)}
	config := api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: c}
	dir := t.TempDir()
	if domains, err := Export(t.Context(), config, dir); err != nil || domains != 3 {
		t.Fatalf("Export() = %d, %v; want 3, nil", domains, err)
	}
	for name, want := range map[string]string{
		"keys/corp.example/s1.pem":          "in DNS",
		"keys/xn--bcher-kva.example/s2.pem": "books",
		"keys/ed.example/e1.pem": "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEI" + strings.Repeat("A", 43) +
			"\n-----END PRIVATE KEY-----\n", // RFC 8410, section 7
		"KeyTable": `a.corp.example corp.example:s1:DIR/keys/corp.example/s1.pem
bücher.example xn--bcher-kva.example:s2:DIR/keys/xn--bcher-kva.example/s2.pem
corp.example corp.example:s1:DIR/keys/corp.example/s1.pem
xn--bcher-kva.example xn--bcher-kva.example:s2:DIR/keys/xn--bcher-kva.example/s2.pem
z.corp.example corp.example:s1:DIR/keys/corp.example/s1.pem
`,
	} {
		text, err := fs.ReadFile(os.DirFS(dir), name)
		if got := strings.ReplaceAll(string(text), dir, "DIR"); got != want {
			t.Errorf("%s = %q, %v; want %q", name, got, err, want)
		}
	}

	delete(c.SigningDocsByDomain, "corp.example")
	if _, err := Export(t.Context(), config, t.TempDir()); err == nil || !strings.Contains(err.Error(), "corp.example") {
		t.Errorf("Export() without one key = %v, want an error that names its domain", err)
	}
}
