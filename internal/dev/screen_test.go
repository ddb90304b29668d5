package dev

import (
	"bytes"
	"strings"
	"testing"
)

func TestAPipeGetsPlainLines(t *testing.T) {
	var out bytes.Buffer
	s := newScreen(&out)
	s.print("begun")
	s.count(mailCounts{sent: 1204, verified: 1203})
	s.count(mailCounts{refused: 1})
	s.print("node-2 leads now")
	s.end()
	lines := strings.Split(out.String(), "\n")
	counts := "1,204 sent · 1,203 verified · 1 failed · the thief's: 0 believed, 1 refused"
	if len(lines) != 4 || !strings.HasSuffix(lines[0], "  begun") || !strings.HasSuffix(lines[1], "  node-2 leads now ("+counts+")") || lines[2] != counts {
		t.Errorf("%q", lines)
	}
}

func TestATerminalHasOneLineThatCounts(t *testing.T) {
	var out bytes.Buffer
	s := newScreen(&out)
	s.terminal, s.width = true, 10
	s.count(mailCounts{sent: 1, verified: 1})
	s.print("begun")
	if _, after, ok := strings.Cut(out.String(), "\r1 sent · \x1b[K\r\x1b[K"); !ok || !strings.HasSuffix(after, "  begun\n\r1 sent · \x1b[K") {
		t.Errorf("%q", out.String())
	}
}
