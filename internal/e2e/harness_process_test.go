package e2e

import (
	"bytes"
	"net"
	"os"
	"strconv"
	"syscall"
)

// What authd dev does with ports and names, for tests of whole clusters.
const (
	peerPortOffset      = 2000 // a node link's port is the DNS port and this
	pagesPortOffset     = 10   // the pages' port is the API's and this
	panelPortOffset     = 9    // the demo customer's DNS panel is at the first API port and this
	setupLinkPortOffset = 19   // so is the address of links, which leads to a node that runs
)

func loopbackAddr(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

func nodeName(i int) string { return "node-" + strconv.Itoa(i) }

// alive says whether a process is there.
func processExists(pid int) bool { return pid > 0 && syscall.Kill(pid, 0) == nil }

// readPID reads a node's pid file.
func readPID(path string) (int, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(bytes.TrimSpace(text)))
}
