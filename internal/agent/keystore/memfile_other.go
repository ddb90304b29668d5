//go:build !linux

package keystore

import "os"

// createMemoryFile returns a file that has no name, and so ends with the process.
func createMemoryFile() (*os.File, error) {
	f, err := os.CreateTemp("", currentFile)
	if err != nil {
		return nil, err
	}
	return f, os.Remove(f.Name())
}
