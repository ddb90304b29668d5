package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"authd/api"
	"authd/internal/i18n"
)

// Export writes the active private keys and OpenDKIM's tables to the empty directory dir, and
// returns the number of From: domains that have keys. The cluster does not track the copies.
func Export(ctx context.Context, cfg api.ClientConfig, dir string) (domains int, err error) {
	logger := slog.New(slog.DiscardHandler)
	nodes, err := newFailoverClient(cfg, logger)
	if err != nil {
		return 0, err
	}
	defer nodes.Close()
	f, err := newFileWriter(outputConfig{Format: "opendkim", Dir: dir}, defaultMaxAge, nodes, logger)
	if err != nil {
		return 0, err
	}
	f.acknowledge = func(context.Context, api.Acknowledgment) error { return nil }
	if err := f.syncOnce(ctx); err != nil {
		return 0, err
	}
	if len(f.state.DomainsMissingKeys) > 0 {
		return 0, fmt.Errorf("could not fetch the keys of %s: try again",
			i18n.FormatCount(len(f.state.DomainsMissingKeys), "domain"))
	}
	for _, from := range f.state.TableDomains {
		if len(from.Selectors) > 0 {
			domains++
		}
	}
	return domains, os.Remove(filepath.Join(dir, stateFile))
}
