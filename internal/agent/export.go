package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/net/idna"

	"authd/api"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
)

// Export writes the active private keys and OpenDKIM's tables to the empty directory dir, and
// returns the number of domains whose keys it wrote. It omits the keys of a cosigning domain.
func Export(ctx context.Context, cfg api.ClientConfig, dir string) (domains int, err error) {
	client, err := api.NewClient(cfg)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	list, err := failover.ListDomains(ctx, client, api.WithKeys(failover.KeysPerPage))
	if err != nil {
		return 0, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	root, err := os.OpenRoot(dir) // no name from a node may escape it
	if err != nil {
		return 0, err
	}
	defer root.Close()
	files, hasDomain := map[string]api.SigningKey{}, map[string]bool{}
	var lines []string
	for _, item := range list.Items {
		doc := cmp.Or(item.Keys, new(api.SigningDocument))
		if failover.LacksKeys(item) {
			if *doc, err = client.GetSigningKeys(ctx, "", item.From); err != nil {
				return 0, fmt.Errorf("fetching the keys of %s: %w", item.From, err)
			}
		}
		for _, k := range doc.Selectors {
			if k.Domain != doc.Domain {
				continue
			}
			file := filepath.Join("keys", k.Domain, k.Selector+".pem")
			// Two tenants can have domains of one name. For that name itself, the nodes have chosen the
			// key that receivers find.
			if _, ok := files[file]; !ok || item.From == k.Domain {
				files[file], hasDomain[k.Domain] = k, true
			}
			if k.Algorithm != "rsa" {
				continue // OpenDKIM signs all mail with one algorithm
			}
			unicode, _ := idna.Lookup.ToUnicode(item.From) // From: may use either form
			for _, name := range []string{item.From, unicode} {
				lines = append(lines, fmt.Sprintf("%s %s:%s:%s\n", name, k.Domain, k.Selector, filepath.Join(dir, file)))
			}
		}
	}
	for file, k := range files {
		text, err := keystore.PrivateKeyPEM(k)
		if err == nil {
			err = errors.Join(ctx.Err(), root.MkdirAll(filepath.Dir(file), 0o700), root.WriteFile(file, []byte(text), 0o600))
		}
		if err != nil {
			return 0, err
		}
	}
	slices.Sort(lines)
	// OpenDKIM replaces % with the From domain, and looks that up in the KeyTable.
	return len(hasDomain), errors.Join(
		root.WriteFile("KeyTable", []byte(strings.Join(slices.Compact(lines), "")), 0o600),
		root.WriteFile("SigningTable.plain", []byte("* %\n"), 0o600))
}
