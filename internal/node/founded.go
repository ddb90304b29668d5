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

// foundedFile is beside the configuration of a node that founded its cluster. If this node loses its data directory, the file keeps it from
// founding a new, empty cluster, which would deny all customers. The node waits for the data of the other nodes instead.
const bootstrapMarkerFile = "founded"

const bootstrapMarkerText = "The cluster of this node has been founded. If the node loses its data, it waits for the other nodes.\n" +
	"If all nodes are lost, type: authd start --restore BACKUP\n"

func hasBootstrapMarker(configPath string) bool {
	_, err := os.Stat(filepath.Join(filepath.Dir(configPath), bootstrapMarkerFile))
	return err == nil
}

// noteFounded writes the file. A service may not write there: then authd start does it.
func writeBootstrapMarker(configPath string) error {
	err := createFile(filepath.Join(filepath.Dir(configPath), bootstrapMarkerFile), []byte(bootstrapMarkerText), 0o644)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// Founded notes that the cluster of this machine has been founded.
func MarkBootstrapped() error { return writeBootstrapMarker(defaultConfigPath) }

// FoundAgain lets this machine found its cluster again if its data are lost, for a backup.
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
	if out, err := exec.CommandContext(ctx, "systemctl", "restart", nodeUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("restarting %s: %w\n%s", nodeUnit, err, out)
	}
	return nil
}

// Waits says whether the node on this machine has lost its data, and waits for those of other nodes.
func HasLostData() bool {
	c, err := LoadConfig(defaultConfigPath)
	return err == nil && hasBootstrapMarker(defaultConfigPath) && !cluster.HasData(c.DataDir)
}
