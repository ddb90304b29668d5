package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/net/idna"
	"golang.org/x/sync/errgroup"

	"authd/api"
)

// Export writes the active private keys and OpenDKIM's tables to the empty directory dir, and
// returns the number of domains whose keys it wrote.
func Export(ctx context.Context, cfg api.ClientConfig, dir string) (domains int, err error) {
	client, err := api.NewClient(cfg)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	list, err := listDomains(ctx, client)
	if err != nil {
		return 0, err
	}
	e := &exporter{dir: privateDir(dir), hasDomain: map[string]bool{}, hasFile: map[string]bool{}}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrentFetches)
	for _, item := range list.Items {
		if len(item.Selectors) == 0 {
			continue
		}
		g.Go(func() error {
			keys, err := client.GetSigningKeys(ctx, "", item.From)
			if err != nil {
				return fmt.Errorf("fetching the keys of %s: %w", item.From, err)
			}
			return e.add(item.From, keys)
		})
	}
	if err := g.Wait(); err != nil {
		return 0, err
	}
	slices.Sort(e.lines)
	// OpenDKIM replaces % with the From domain, and looks that up in the KeyTable.
	return len(e.hasDomain), errors.Join(
		e.dir.WriteFile("KeyTable", []byte(strings.Join(slices.Compact(e.lines), ""))),
		e.dir.WriteFile("SigningTable.plain", []byte("* %\n")))
}

// An exporter writes the keys of [Export], and collects the lines of its KeyTable.
type exporter struct {
	dir privateDir

	mu                 sync.Mutex // guards the fields below
	hasDomain, hasFile map[string]bool
	lines              []string
}

// add exports the keys that sign mail from the given domain, except those of a cosigning domain.
func (e *exporter) add(from string, keys api.SigningDocument) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, k := range keys.Selectors {
		if k.Domain != keys.Domain {
			continue
		}
		file := filepath.Join("keys", k.Domain, k.Selector+".pem")
		// Two tenants can have domains of one name. For that name itself, the nodes have chosen the
		// key that receivers find.
		if !e.hasFile[file] || from == k.Domain {
			text, err := privateKeyPEM(k)
			if err != nil {
				return err
			}
			if err := e.dir.WriteFile(file, []byte(text)); err != nil {
				return err
			}
			e.hasDomain[k.Domain], e.hasFile[file] = true, true
		}
		if k.Algorithm != "rsa" {
			continue // OpenDKIM signs all mail with one algorithm
		}
		path := filepath.Join(string(e.dir), file)
		unicode, _ := idna.Lookup.ToUnicode(from) // From: may use either form
		for _, name := range []string{from, unicode} {
			e.lines = append(e.lines, fmt.Sprintf("%s %s:%s:%s\n", name, k.Domain, k.Selector, path))
		}
	}
	return nil
}
