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
func Export(ctx context.Context, c api.Config, dir string) (domains int, err error) {
	c.SignerName = "authd-export"
	logger := slog.New(slog.DiscardHandler)
	n, err := keyclient.NewFailoverClient(c, logger)
	if err != nil {
		return 0, err
	}
	defer n.Close()
	f, err := newFiles(output{Format: "opendkim", Dir: dir}, 0, n, logger)
	if err != nil {
		return 0, err
	}
	f.report = func(ctx context.Context, in api.KeyUsageReport) error {
		for i := range in.Items {
			in.Items[i].Selectors = []string{}
		}
		return n.ReportKeyUsage(ctx, in)
	}
	if err := f.once(ctx); err != nil {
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
	return domains, os.Remove(filepath.Join(dir, stateName))
}
