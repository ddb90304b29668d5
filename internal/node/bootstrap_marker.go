package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"

	"authd/cluster"
)

// bootstrapMarkerFile is stored next to the configuration of a node whose cluster has been
// bootstrapped. If the node loses its data directory, the marker keeps it from bootstrapping a new,
// empty cluster, which would deny that customers' records exist. The node waits for the other
// nodes' data instead.
const bootstrapMarkerFile = "founded"

const bootstrapMarkerText = "This node's cluster has been bootstrapped. If the node loses its data, it waits for a copy from the other nodes.\n" +
	"If all nodes are lost, run: authd init --restore BACKUP\n"

func hasBootstrapMarker(configPath string) bool {
	_, err := os.Stat(filepath.Join(filepath.Dir(configPath), bootstrapMarkerFile))
	return err == nil
}

// skipBootstrapIfDataLost discards the bootstrap settings if the node has the marker but no data.
func (p *process) skipBootstrapIfDataLost() {
	if p.hadDataAtStartup || p.config.Bootstrap.VerificationDisabled || !hasBootstrapMarker(p.configPath) {
		return
	}
	p.config.Bootstrap = bootstrapConfig{}
	p.logger.Warn("this node has lost its data and is waiting for a copy from the other nodes; if all are lost, run: authd init --restore BACKUP")
}

// writeBootstrapMarker creates the marker unless it exists. A service may lack permission to do so,
// in which case "authd init" writes it.
func writeBootstrapMarker(configPath string) error {
	err := createFile(filepath.Join(filepath.Dir(configPath), bootstrapMarkerFile), []byte(bootstrapMarkerText), 0o644)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// MarkBootstrapped records that the cluster of the installed node has been bootstrapped.
func MarkBootstrapped() error { return writeBootstrapMarker(defaultConfigPath) }

// AllowRebootstrap lets the installed node bootstrap a new cluster, into which a backup can be
// restored. It does nothing unless the node has lost its data.
func AllowRebootstrap(ctx context.Context) error {
	c, err := LoadConfig(defaultConfigPath)
	if err != nil || cluster.HasData(c.DataDir) || !hasBootstrapMarker(defaultConfigPath) {
		return err
	}
	if err := os.Remove(filepath.Join(defaultConfigDir, bootstrapMarkerFile)); err != nil {
		return err
	}
	if !HasSystemdUnits() {
		return nil
	}
	if out, err := exec.CommandContext(ctx, "systemctl", "restart", nodeSystemdUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("restarting %s: %w\n%s", nodeSystemdUnit, err, out)
	}
	return nil
}

// HasLostData reports whether the installed node has lost its data and is waiting for a copy from
// other nodes.
func HasLostData() bool {
	c, err := LoadConfig(defaultConfigPath)
	return err == nil && hasBootstrapMarker(defaultConfigPath) && !cluster.HasData(c.DataDir)
}
