package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
)

// A node that was removed while it runs is told nothing any more: it must not go on with
// the records of that day.
func TestRemovedNodeStopsAnsweringAndSaysWhy(t *testing.T) {
	long(t)
	c := startLive(t)
	gone := 3
	if text, err := c.api(1, http.MethodGet, "/v1/cluster", ""); err != nil {
		t.Fatal(err)
	} else if strings.Contains(text, `"leader":"node-3"`) {
		gone = 2
	}
	answers := func() error {
		l, err := net.ListenPacket("udp", c.dns(gone)) // free: nobody answers there
		if err != nil {
			return nil
		}
		l.Close()
		return errors.New("nobody listens")
	}
	if err := answers(); err != nil {
		t.Fatal(err)
	}
	if _, err := c.api(1, http.MethodDelete, "/v1/cluster/nodes/"+nodeName(gone), ""); err != nil {
		t.Fatal(err)
	}
	c.until("the removed node to close its listeners", func() error {
		if answers() == nil {
			return errors.New("it answers still")
		}
		return nil
	})
	c.until("its word that it was removed", func() error {
		if err := c.ready(gone); err == nil || !strings.HasPrefix(err.Error(), "503") || !strings.Contains(err.Error(), "was removed from the cluster and does not answer: ") {
			return fmt.Errorf("/ready: %v", err)
		}
		return nil
	})
	text, err := os.ReadFile(c.path(gone, "log"))
	if err != nil || strings.Count(string(text), "this node was removed from the cluster and does not answer DNS") != 1 {
		t.Errorf("its log does not say so once: %v", err)
	}
	for i := 1; i <= scriptNodes; i++ {
		if i != gone {
			c.until(nodeName(i)+" ready", func() error { return c.ready(i) })
		}
	}

	// Added again it is another process's turn, which its supervisor starts.
	pid := c.pid(gone)
	body := fmt.Sprintf(`{"id":%q,"address":%q}`, nodeName(gone), loopback(c.dnsPort+gone-1+linkAbove))
	if _, err := c.api(1, http.MethodPost, "/v1/cluster/nodes", body); err != nil {
		t.Fatal(err)
	}
	c.until("the process to end", func() error {
		if alive(pid) {
			return errors.New("it runs")
		}
		return nil
	})
}
