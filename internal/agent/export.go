package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"authd/api"
)

// Export writes the private keys that sign now into an empty directory, with the tables of OpenDKIM, and says for how many From:
// domains. authd hears that nobody signs with these copies. Otherwise an emergency would wait for a mail server that is not there.
func Export(ctx context.Context, c api.Config, dir string) (domains int, err error) {
	c.Signer = "authd-export"
	n, err := newNodes(c, slog.New(slog.DiscardHandler))
	if err != nil {
		return 0, err
	}
	defer n.close()
	f, err := newFiles(output{Format: "opendkim", Dir: dir}, 0, n, n.logger)
	if err != nil {
		return 0, err
	}
	f.report = func(ctx context.Context, in api.KeysInUse) error {
		for i := range in.Items {
			in.Items[i].Selectors = []string{}
		}
		return n.report(ctx, in)
	}
	if err := f.once(ctx); err != nil {
		return 0, err
	}
	if len(f.state.Owed) > 0 {
		return 0, fmt.Errorf("the nodes did not give the keys of %d domains: try again", len(f.state.Owed))
	}
	for _, from := range f.state.From {
		if len(from.Selectors) > 0 {
			domains++
		}
	}
	return domains, os.Remove(filepath.Join(dir, stateName))
}
