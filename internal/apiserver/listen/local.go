package listen

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
)

// maxSocketPath is what unix(7) allows.
const maxSocketPathLen = 107

// listenLocal opens the API's local socket: a file that only the node's own user may
// use. Whoever can is that user or root, and could read the state and the
// key-encryption key as well, so no token is asked for. The socket of a predecessor
// at that path is replaced in one step; it is not removed at the end, when it may be
// a successor's.
func listenLocal(path string) (_ net.Listener, err error) {
	// Nobody reaches the socket before its mode is right.
	tmpDir, err := os.MkdirTemp(filepath.Dir(path), ".api-")
	if err != nil {
		return nil, fmt.Errorf("opening the API's local socket: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmpDir)) }()
	tmpPath := filepath.Join(tmpDir, "s")
	if len(tmpPath) > maxSocketPathLen {
		return nil, fmt.Errorf("opening the API's local socket: %s has %d bytes, and the system takes %d; choose a shorter data_dir", tmpPath, len(tmpPath), maxSocketPathLen)
	}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: tmpPath, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("opening the API's local socket: %w", err)
	}
	ln.SetUnlinkOnClose(false)
	if err = os.Chmod(tmpPath, 0o600); err == nil {
		err = os.Rename(tmpPath, path)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("opening the API's local socket: %w", err), ln.Close())
	}
	return ln, nil
}
