package node

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"authd/cluster"
	"authd/internal/tomlfile"
)

// Customers' mail depends on DNS answers, so a node that has data starts even if its configuration
// file is broken or missing. It then uses the configuration of its last start, a copy of which it
// keeps in the data directory.

// lastGoodConfigFile is the copy, in the data directory, of the configuration with which the node
// last started. Its relative paths refer to the directory of the original.
const lastGoodConfigFile = "authd.toml"

// A startConfig is the configuration with which a node starts: either the configured file or the
// last good copy.
type startConfig struct {
	*nodeConfig
	path    string // the file that text was read from
	text    []byte // the file's contents
	loadErr error  // why the last good copy is used; nil if it is not
}

// loadStartConfig reads the configuration at path, and falls back to the last good copy if that
// fails.
func loadStartConfig(path string) (startConfig, error) {
	text, err := tomlfile.Read(path)
	if err == nil {
		var c *nodeConfig
		if c, err = decodeConfig(path, text, path); err == nil {
			return startConfig{nodeConfig: c, path: path, text: text}, nil
		}
	}
	for _, dir := range candidateDataDirs(path, text) {
		last := filepath.Join(dir, lastGoodConfigFile)
		text, readErr := os.ReadFile(last)
		if readErr != nil {
			continue
		}
		c, decodeErr := decodeConfig(last, text, path)
		if decodeErr == nil && c.DataDir == dir && cluster.HasData(dir) {
			return startConfig{nodeConfig: c, path: last, text: text, loadErr: err}, nil
		}
	}
	return startConfig{}, err
}

var dataDirLinePattern = regexp.MustCompile(`(?m)^\s*data_dir\s*=\s*["']([^"'\n]+)["']`)

// candidateDataDirs returns the possible data directories of a node whose configuration is
// unusable: the one on the file's data_dir line, and those that systemd created for the service
// (systemd.exec(5)).
func candidateDataDirs(path string, text []byte) (dirs []string) {
	if m := dataDirLinePattern.FindSubmatch(text); m != nil {
		dir := string(m[1])
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(filepath.Dir(path), dir)
		}
		dirs = append(dirs, filepath.Clean(dir))
	}
	return append(dirs, filepath.SplitList(os.Getenv("STATE_DIRECTORY"))...)
}

// saveAsLastGood copies the configuration to the data directory, unless the copy is already
// current.
func (c *startConfig) saveAsLastGood() error {
	path := filepath.Join(c.DataDir, lastGoodConfigFile)
	if old, err := os.ReadFile(path); err == nil && string(old) == string(c.text) {
		return nil
	}
	if err := writeAndRename(path, c.text, 0o600); err != nil {
		return fmt.Errorf("saving a fallback copy of the configuration: %w", err)
	}
	return nil
}
