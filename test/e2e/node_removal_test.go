package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"authd/test/integration/testbed"
)

// TestRemovedNodeStopsServingDNS removes a running node. The node receives no more updates, so it
// must stop serving its stale records and report why.
func TestRemovedNodeStopsServingDNS(t *testing.T) {
	markLongParallel(t)
	c := startDevCluster(t)
	removed := 3
	if text, err := c.adminRequest(1, http.MethodGet, "/v1/status", ""); err != nil {
		t.Fatal(err)
	} else if strings.Contains(text, `"leader_id":"node-3"`) {
		removed = 2
	}
	checkListening := func() error {
		l, err := net.ListenPacket("udp", c.DNSAddr(removed)) // binding succeeds only if the node has closed its socket
		if err != nil {
			return nil
		}
		l.Close()
		return errors.New("the node's DNS port is closed")
	}
	if err := checkListening(); err != nil {
		t.Fatal(err)
	}
	if _, err := c.adminRequest(1, http.MethodDelete, "/v1/cluster/nodes/"+nodeName(removed), ""); err != nil {
		t.Fatal(err)
	}
	c.waitFor("the removed node to close its listeners", func() error {
		if checkListening() == nil {
			return errors.New("the node's DNS port is still open")
		}
		return nil
	})
	c.waitFor("/ready to report the removal", func() error {
		if err := c.checkReady(removed); err == nil || !strings.HasPrefix(err.Error(), "503") {
			return fmt.Errorf("GET /ready = %v, want 503", err)
		}
		text, err := c.adminRequest(removed, http.MethodGet, "/v1/status", "")
		if !strings.Contains(text, "was removed from the cluster and does not serve DNS: ") {
			return fmt.Errorf("status = %s, %v; want the removal as the reason", text, err)
		}
		return nil
	})
	c.waitFor("the log to report the removal exactly once", func() error {
		text, err := os.ReadFile(c.nodePath(removed, "log"))
		if strings.Count(string(text), "this node was removed from the cluster and does not serve DNS") != 1 {
			return fmt.Errorf("node log (read error: %v):\n%s", err, text)
		}
		return nil
	})
	for i := 1; i <= testbed.NumNodes; i++ {
		if i != removed {
			c.waitFor(nodeName(i)+" ready", func() error { return c.checkReady(i) })
		}
	}
}
