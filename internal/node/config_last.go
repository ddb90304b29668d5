package node

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"authd/cluster"
	"authd/internal/tomlfile"
)

// Customers' mail needs DNS answers. So a node that has data starts even if its configuration file is broken or gone: with the
// configuration of its last start. The node keeps a copy of that in its data directory.

// lastConfig, in the data directory, is the text of the file with which the node last started. Paths in it are relative to that file.
const lastConfigFile = "authd.toml"

// startConfig is the configuration with which a node starts.
type startConfig struct {
	*nodeConfig
	path    string // the file that text was read from
	text    []byte // as the file had it
	loadErr error  // why it is that of the last start; nil: it is that of the file
}

// openConfig reads the file of a node that starts.
func loadStartConfig(path string) (startConfig, error) {
	text, err := tomlfile.Read(path)
	if err == nil {
		var c *nodeConfig
		if c, err = decodeConfig(path, text, path); err == nil {
			return startConfig{nodeConfig: c, path: path, text: text}, nil
		}
	}
	for _, dir := range candidateDataDirs(path, text) {
		last := filepath.Join(dir, lastConfigFile)
		text, readErr := os.ReadFile(last)
		if readErr != nil {
			continue
		}
		if c, decodeErr := decodeConfig(last, text, path); decodeErr == nil && c.DataDir == dir && cluster.HasData(dir) {
			return startConfig{nodeConfig: c, path: last, text: text, loadErr: err}, nil
		}
	}
	return startConfig{}, err
}

var dataDirLine = regexp.MustCompile(`(?m)^\s*data_dir\s*=\s*["']([^"'\n]+)["']`)

// dataDirs are where the data may be of a node whose file cannot be read: the line in the file, and the directories that systemd
// made for the service (systemd.exec(5)).
func candidateDataDirs(path string, text []byte) (dirs []string) {
	if m := dataDirLine.FindSubmatch(text); m != nil {
		dir := string(m[1])
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(filepath.Dir(path), dir)
		}
		dirs = append(dirs, filepath.Clean(dir))
	}
	return append(dirs, filepath.SplitList(os.Getenv("STATE_DIRECTORY"))...)
}

// keep writes the copy for the next start, if the file has changed.
func (c *startConfig) saveAsLastGood() error {
	path := filepath.Join(c.DataDir, lastConfigFile)
	if old, err := os.ReadFile(path); err == nil && string(old) == string(c.text) {
		return nil
	}
	tmp := path + ".new"
	err := os.WriteFile(tmp, c.text, 0o600)
	if err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		return fmt.Errorf("copying the configuration for the next start: %w", err)
	}
	return nil
}
