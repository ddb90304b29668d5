package cmdenv

import (
	"io"
	"slices"
	"strings"
	"testing"
)

func wrap(t *testing.T, text string, width int) string {
	var b strings.Builder
	if n, err := io.WriteString(WrappingWriter{&b, width}, text); n != len(text) || err != nil {
		t.Fatalf("Write(%q) = %d, %v, want %d, nil", text, n, err, len(text))
	}
	return b.String()
}

func TestWrappingWriter(t *testing.T) {
	const prose = "Receivers für später cannot find the key, so authd defers the mail."
	for _, tt := range []struct{ format, copied string }{
		{"% Type yes to continue: ", ""},
		{"  %\n\n%\n", ""},
		{"  warning: stopped: tenant acme can no longer send from acme.example\n", ""},
		{"% Run: @\n", ". authd-dev/env"},
		{"% Use @. % %\n", "authd pool set default --tracking edge.p-dns.test. --dry-run"},
		{"  % Use @ first. %\n", "systemctl restart authd-dns"},
		{"% See @ in the guide. %\n", `"A node was broken into"`},
		{"% Publish @. %\n", "v=DMARC1; p=none; rua=mailto:d@reports.example"},
		{"% Add @\n", "send.customer.example. 300 IN MX 10 mx1.p-dns.test."},
		{"% Add @\n", "send.customer.example NS ns1.p-dns.test."},
		{"%\n@\n", "  postconf -e smtpd_milters=inet:127.0.0.1:8891 milter_default_action=tempfail"},
		{"%\n@\n", "s1._domainkey.customer.example.  CNAME  s1.u42.p-dns.test."},
		{"%\n@\n", "customer.example.\t300\tIN\tTXT\tsome words in a record"},
	} {
		text := strings.NewReplacer("%", prose, "@", tt.copied).Replace(tt.format)
		if got := wrap(t, text, 0); got != text {
			t.Errorf("wrap(%q, 0) = %q, want no change", text, got)
		}
		for width := 15; width < 200; width++ {
			got := wrap(t, text, width)
			if !slices.Equal(strings.Fields(got), strings.Fields(text)) || !strings.Contains(got, tt.copied) {
				t.Fatalf("wrap(%q, %d) = %q, want the same words, and %q unbroken", text, width, got, tt.copied)
			}
			for line := range strings.SplitSeq(got, "\n") {
				hasCopied := tt.copied != "" && strings.Contains(line, tt.copied)
				if len([]rune(line)) > width && (!hasCopied || strings.Contains(line, "mail.")) {
					t.Fatalf("wrap(%q, %d) has the line %q", text, width, line)
				}
			}
		}
	}
}
