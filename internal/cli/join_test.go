package cli

import (
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
)

// When the first node's firewall blocks the joining machine, the hint must name the port to open.
func TestJoinDialErrorHintsAtFirewall(t *testing.T) {
	for _, cause := range []error{syscall.ETIMEDOUT, syscall.ECONNREFUSED} {
		err := fmt.Errorf("joining by way of 192.0.2.11:7301: %w", &net.OpError{Op: "dial", Net: "tcp", Err: cause})
		hint := errorHint(addInstallHint(err))
		if !strings.Contains(hint, "TCP port 7301. Then run the same command again") {
			t.Errorf("errorHint(%v) = %q, want advice to open TCP port 7301 and retry", err, hint)
		}
	}
}
