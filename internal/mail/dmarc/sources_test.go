package dmarc

import (
	"net/netip"
	"testing"
)

func TestClassifySourceBySPF(t *testing.T) {
	literal := []string{"ip4:192.0.2.0/24", "ip6:2001:db8::1"}
	include := []string{"include:relay.example"}
	for _, c := range []struct {
		spf          [][]string
		source, want string
	}{
		{[][]string{literal}, "192.0.2.25", "platform"},
		{[][]string{literal}, "2001:db8::1", "platform"},
		{[][]string{literal}, "2001:db8::2", "other"},
		{[][]string{literal, include}, "192.0.2.25", "platform"},
		{[][]string{literal, include}, "203.0.113.9", "unknown"},
		{nil, "192.0.2.25", "unknown"},
	} {
		var classifier SourceClassifier
		for _, spf := range c.spf {
			classifier.AddSPF(spf)
		}
		if got := classifier.Classify(netip.MustParseAddr(c.source)); got != c.want {
			t.Errorf("Classify(%s) with SPF %q = %s, want %s", c.source, c.spf, got, c.want)
		}
	}
}
