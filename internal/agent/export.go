package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"authd/api"
	"authd/internal/keyclient"
)

// Export writes the private keys that sign now into an empty directory, with the tables of OpenDKIM, and says for how many From:
// domains. authd hears that nobody signs with these copies. Otherwise an emergency would wait for a mail server that is not there.
func Export(ctx context.Context, cfg api.Config, dir string) (domains int, err error) {
	cfg.SignerName = "authd-export"
	logger := slog.New(slog.DiscardHandler)
	nodes, err := keyclient.NewFailoverClient(cfg, logger)
	if err != nil {
		return 0, err
	}
	defer nodes.Close()
	f, err := newFileWriter(outputConfig{Format: "opendkim", Dir: dir}, 0, nodes, logger)
	if err != nil {
		return 0, err
	}
	f.report = func(ctx context.Context, report api.KeyUsageReport) error {
		for i := range report.Items {
			report.Items[i].Selectors = []string{}
		}
		return nodes.ReportKeyUsage(ctx, report)
	}
	if err := f.syncOnce(ctx); err != nil {
		return 0, err
	}
	if len(f.state.Missing) > 0 {
		return 0, fmt.Errorf("the nodes did not give the keys of %d domains: try again", len(f.state.Missing))
	}
	for _, from := range f.state.From {
		if len(from.Selectors) > 0 {
			domains++
		}
	}
	return domains, os.Remove(filepath.Join(dir, stateFile))
}
