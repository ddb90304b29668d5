package e2e

import (
	"bytes"
	"net"
	"os"
	"strconv"
	"syscall"
)

// These offsets mirror how "authd dev" derives its other ports from the DNS and API ports.
const (
	peerPortOffset      = 2000 // from a node's DNS port to its peer port
	webPagesPortOffset  = 10   // from a node's API port to its web pages
	dnsPanelPortOffset  = 9    // from the first API port to the demo DNS provider's control panel
	setupLinkPortOffset = 19   // from the first API port to the proxy that serves setup links from a running node
)

func loopbackAddr(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

func nodeName(i int) string { return "node-" + strconv.Itoa(i) }

// processExists reports whether a process with the given ID exists.
func processExists(pid int) bool { return pid > 0 && syscall.Kill(pid, 0) == nil }

// readPID reads a node's pid file.
func readPID(path string) (int, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(bytes.TrimSpace(text)))
}
