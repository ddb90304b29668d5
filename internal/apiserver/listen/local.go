package listen

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
)

// maxSocketPathLen is the longest socket path that unix(7) allows.
const maxSocketPathLen = 107

var errSocketPathTooLong = errors.New("path is too long")

// listenUnixSocket opens the API's Unix socket, to which only the node's own user and root can
// connect. Requests on it need no token, because those users can read the state and the
// key-encryption key anyway. A socket that a previous process left at path is replaced atomically.
func listenUnixSocket(path string) (_ net.Listener, err error) {
	// Create the socket in a private directory, so that it is unreachable until its mode is set.
	tmpDir, err := os.MkdirTemp(filepath.Dir(path), ".api-")
	if err != nil {
		return nil, fmt.Errorf("open local API socket: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmpDir)) }()
	tmpPath := filepath.Join(tmpDir, "s")
	if len(tmpPath) > maxSocketPathLen {
		return nil, fmt.Errorf("open local API socket: %w: %s has %d bytes, but the limit is %d; choose a shorter data_dir", errSocketPathTooLong, tmpPath, len(tmpPath), maxSocketPathLen)
	}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: tmpPath, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("open local API socket: %w", err)
	}
	ln.SetUnlinkOnClose(false)
	if err = os.Chmod(tmpPath, 0o600); err == nil {
		err = os.Rename(tmpPath, path)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open local API socket: %w", err), ln.Close())
	}
	return ln, nil
}
