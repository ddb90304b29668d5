package dkimdiag

import (
	"runtime"
	"strings"
	"testing"
	"unicode"
)

// In these headers, AR stands for Authentication-Results.
var receiverTests = []struct{ name, header, want string }{
	{"comments and quotes", `AR: r.test 1; arc=pass (a (b); dkim=fail \); spf=fail); DKIM/1 = Pass ` +
		`reason="a; dmarc=fail ( header.d=b.test" header.i="a b"@A.test`, "dkim=pass a.test"},
	{"a field for each check", "AR: bimi.r.test; bimi=none\nAR: dkim.r.test; dkim=pass header.d=a.test\nX: y\n" +
		"AR: dkim.r.test; dkim=fail header.d=b.test\nAR: spf.r.test; spf=pass",
		"dkim=pass a.test, dkim=fail b.test, spf=pass"},
	{"content filter", "AR: r.test; dkim=pass\nReceived: x\nAR: r.test; spf=fail", "dkim=pass, spf=fail"},
	{"forwarder", "AR: r.test; dkim=pass\nAR: f.test; spf=fail\nAR: r.test; dmarc=fail", "dkim=pass"},
	{"forwarder at the same provider",
		"AR: r.test; dkim=pass\nReceived: x\nAR: r.test; dkim=fail header.d=a.test; spf=fail", "dkim=pass"},
	{"neighbor", "AR: a.r.test; dkim=pass\nReceived: x\nAR: b.r.test; spf=fail", "dkim=pass"},
	{"two without a name", "AR: spf=pass\nAR: spf=fail smtp.mailfrom=a.test; dkim=fail", "spf=pass"},
	{"last receiver checked nothing", "AR: r.test; none\nAR: f.test; dkim=fail", ""},
	{"other fields", "ARC-AR: i=1; r.test; dkim=fail\nAR-Original: dkim=fail", ""},
	{"escape sequence", "AR: r\x1b.test; dkim=fa\x1bil (\x1b[2J", "dkim=fail"},
}

func expandAR(header string) string {
	return strings.NewReplacer("AR:", "Authentication-Results:", "AR-", "Authentication-Results-").Replace(header)
}

func TestLastReceiver(t *testing.T) {
	for _, tt := range receiverTests {
		var list []string
		for _, r := range lastReceiver(expandAR(tt.header)).Results {
			list = append(list, strings.TrimSpace(r.Method+"="+r.Value+" "+r.Domain))
		}
		if got := strings.Join(list, ", "); got != tt.want {
			t.Errorf("lastReceiver(%s) = %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestLastReceiverAllocatesLinearly(t *testing.T) {
	for _, part := range []string{"(", `"`, ";", "a=b ", "dkim=a;", "\nAR: r.test; a=b"} {
		allocated := func(n int) uint64 {
			header := expandAR("AR: r.test;" + strings.Repeat(part, n))
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			lastReceiver(header)
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}
		const slack = 1 << 20 // package regexp may allocate its buffers again
		if small, large := allocated(200), allocated(2000); large > 30*small+slack {
			t.Errorf("lastReceiver(%q...) allocates %d bytes, and %d for ten times the input", part, small, large)
		}
	}
}

func FuzzLastReceiver(f *testing.F) {
	for _, tt := range receiverTests {
		f.Add(expandAR(tt.header))
	}
	f.Fuzz(func(t *testing.T, header string) {
		receiver := lastReceiver(header)
		for _, r := range receiver.Results {
			if strings.ContainsFunc(receiver.Name+r.Value+r.Comment+r.Domain+r.Selector, unicode.IsControl) {
				t.Errorf("lastReceiver(%q) = %#v, want no control characters", header, receiver)
			}
		}
	})
}
