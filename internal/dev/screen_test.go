package dev

import (
	"bytes"
	"strings"
	"testing"
)

func TestDisplayPrintsPlainLinesToPipe(t *testing.T) {
	var out bytes.Buffer
	s := newStatusDisplay(&out)
	s.printEvent("begun")
	s.addCounts(mailCounts{sent: 1204, verified: 1203})
	s.addCounts(mailCounts{forgedRejected: 1})
	s.printEvent("node-2 is now the leader")
	s.finish()
	lines := strings.Split(out.String(), "\n")
	counts := "1,204 sent · 1,203 verified · 1 failed · forged: 0 accepted, 1 rejected"
	if len(lines) != 4 {
		t.Fatalf("output lines = %q, want 4", lines)
	}
	if !strings.HasSuffix(lines[0], "  begun") ||
		!strings.HasSuffix(lines[1], "  node-2 is now the leader ("+counts+")") {
		t.Errorf("output lines = %q, want two events, the second with %q", lines, counts)
	}
	if lines[2] != counts {
		t.Errorf("output lines = %q, want %q on the third", lines, counts)
	}
}

func TestDisplayRedrawsStatusLineOnTerminal(t *testing.T) {
	var out bytes.Buffer
	s := newStatusDisplay(&out)
	s.isTerminal, s.width = true, 10
	s.addCounts(mailCounts{sent: 1, verified: 1})
	s.printEvent("begun")
	_, after, ok := strings.Cut(out.String(), "\r1 sent · \x1b[K\r\x1b[K")
	if !ok || !strings.HasSuffix(after, "  begun\n\r1 sent · \x1b[K") {
		t.Errorf("terminal output = %q, want the truncated status line erased before the event and redrawn after it",
			out.String())
	}
}
