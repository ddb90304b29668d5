package platform

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/zone"
)

func TestPutAndDropPoolValidation(t *testing.T) {
	f := newFixture(t)
	if f.MustApply(PutPool{ID: "default", Spec: defaultPoolSpec()}) {
		t.Error("repeating PutPool reported a change")
	}
	specWith := func(edit func(*PoolSpec)) PoolSpec {
		s := defaultPoolSpec()
		edit(&s)
		return s
	}
	for _, c := range []struct {
		desc     string
		spec     PoolSpec
		field    string
		wantText string
	}{
		{"include of a wildcard", specWith(func(s *PoolSpec) { s.SPF = []string{"ip4:192.0.2.1", "include:*.x.test"} }),
			"spf[1]", "wildcard"},
		{"duplicate include", specWith(func(s *PoolSpec) { s.SPF = []string{"include:x.test", "include:X.test."} }),
			"spf[1]", "twice"},
		{"unsupported mechanism", specWith(func(s *PoolSpec) { s.SPF = []string{"a:x.test"} }), "spf[0]", "a:x.test"},
		{"invalid address", specWith(func(s *PoolSpec) { s.SPF = []string{"ip4:x"} }), "spf[0]", "ip4:x"},
		{"wrong address family", specWith(func(s *PoolSpec) { s.SPF = []string{"ip4:2001:db8::1"} }), "spf[0]", ""},
		{"host bits set", specWith(func(s *PoolSpec) { s.SPF = []string{"ip4:192.0.2.1/24"} }),
			"spf[0]", "192.0.2.0/24"},
		{"zero-length prefix", specWith(func(s *PoolSpec) { s.SPF = []string{"ip4:0.0.0.0/0"} }),
			"spf[0]", "every address"},
		{"qualifier", specWith(func(s *PoolSpec) { s.SPF = []string{"+ip4:192.0.2.1"} }), "spf[0]", ""},
		{"IPv6 zone", specWith(func(s *PoolSpec) { s.SPF = []string{"ip6:fe80::1%eth0"} }), "spf[0]", ""},
		{"duplicate mechanism", specWith(func(s *PoolSpec) {
			s.SPF = []string{"ip6:2001:db8::1",
				"ip6:2001:0db8::1/128"}
		}), "spf[1]", "twice"},
		{"?all", specWith(func(s *PoolSpec) { s.SPFAll = "?all" }), "spf_all", "~all"},
		{"missing all", specWith(func(s *PoolSpec) { s.SPFAll = "" }), "spf_all", ""},
		{"wildcard MX", specWith(func(s *PoolSpec) { s.MX = append(s.MX, zone.MX{Host: mustName("*.test")}) }),
			"mx[1]", "wildcard"},
		{"duplicate MX", specWith(func(s *PoolSpec) { s.MX = append(s.MX, s.MX[0]) }), "mx[1]", "twice"},
		{"tracking CNAME and addresses", specWith(func(s *PoolSpec) { s.TrackingCNAME = mustName("edge.example") }),
			"tracking", "cannot be combined"},
		{"zero tracking address",
			specWith(func(s *PoolSpec) { s.TrackingAddresses = []netip.Addr{{}} }), "tracking[0]", ""},
		{"DMARC policy too long", specWith(func(s *PoolSpec) {
			s.DMARC = "v=DMARC1; p=none; x=" +
				strings.Repeat("y", 1000)
		}), "dmarc_policy", "450"},
		{"rotation period too short", specWith(func(s *PoolSpec) { s.RotationPolicy.Period = 1 }), "rotation_days", ""},
		{"no algorithm", specWith(func(s *PoolSpec) { s.RotationPolicy.Algorithms = nil }), "algorithms", ""},
		{"too many mechanisms", specWith(func(s *PoolSpec) { s.SPF = make([]string, MaxSPFMechanisms+1) }),
			"spf", fmt.Sprint(MaxSPFMechanisms)},
		{"too many SPF lookups", specWith(func(s *PoolSpec) {
			s.SPF = nil
			for i := range MaxSPFMechanisms {
				s.SPF = append(s.SPF, fmt.Sprintf("ip6:2001:db8:%x:ffff:ffff:ffff:ffff:ffff", 0x1000+i))
			}
		}), "spf", "merge"},
	} {
		t.Run(c.desc, func(t *testing.T) {
			f.T = t
			f.MustReject(PutPool{ID: "default", Spec: c.spec}, apply.KindInvalid, c.field, c.wantText)
			f.MustReject(PutPool{ID: "new", Spec: c.spec}, apply.KindInvalid, c.field, c.wantText)
		})
	}
	f.T = t
	for _, id := range []string{"", "-x", "x-", "X", "a.b", strings.Repeat("x", 64)} {
		f.MustReject(PutPool{ID: id, Spec: defaultPoolSpec()}, apply.KindInvalid, "pool")
	}
	f.MustReject(RemovePool{ID: "none"}, apply.KindNotFound, "pool", "none")
	newEmptyFixture(t).MustReject(PutPool{ID: "default", Spec: defaultPoolSpec()},
		apply.KindConflict, "pool", "platform zone")

	f.cfg.AdjustPoolDomainCounts("default", 1, 1)
	f.MustReject(RemovePool{ID: "default"}, apply.KindConflict, "pool", "1 domain:")
	f.checkSnapshotRoundTrip()
}

func TestPoolSPFIncludesAreNormalized(t *testing.T) {
	f := newFixture(t)
	s := defaultPoolSpec()
	s.SPF = []string{"include:Amazonses.com.", "ip4:192.0.2.1"}
	f.MustApply(PutPool{ID: "ses", Spec: s})
	p, _ := f.cfg.Pool("ses")
	if !slices.Equal(p.SPF, []string{"include:amazonses.com", "ip4:192.0.2.1"}) {
		t.Errorf("SPF = %q, want [include:amazonses.com ip4:192.0.2.1]", p.SPF)
	}
}

func TestPoolCAAValidation(t *testing.T) {
	f := newFixture(t)
	s := defaultPoolSpec()
	for wantText, cas := range map[string][]string{
		"twice":     {"a.example", "a.example"},
		"at most 8": make([]string, 9),
		"1 to 255":  {strings.Repeat("a", 256)},
		"printable": {"a\x00"},
	} {
		s.CAA = cas
		f.MustReject(PutPool{ID: "default", Spec: s}, apply.KindInvalid, "caa", wantText)
	}
	s.CAA = []string{"ca.example"}
	s.TrackingAddresses = nil
	s.TrackingCNAME = mustName("edge.example")
	f.MustReject(PutPool{ID: "default", Spec: s}, apply.KindInvalid, "caa", "edge.example", "leave caa empty")
}

// A backup may hold a pool that PutPool would reject.
func TestLoadPoolRejectsOnlyDamage(t *testing.T) {
	for _, c := range []struct {
		desc string
		edit func(*PoolSpec)
		want bool
	}{
		{"short period", func(s *PoolSpec) { s.RotationPolicy.Period /= 10 }, true},
		{"repeated CA", func(s *PoolSpec) { s.CAA = []string{"ca.example", "ca.example"} }, true},
		{"fallback pattern", func(s *PoolSpec) { s.Fallback = Fallback{"Via={tenant}", mustName("a.test"), ""} }, true},
		{"no period", func(s *PoolSpec) { s.RotationPolicy.Period = 0 }, false},
		{"no algorithm", func(s *PoolSpec) { s.RotationPolicy.Algorithms = nil }, false},
		{"unknown algorithm", func(s *PoolSpec) { s.RotationPolicy.Algorithms[0] = 9 }, false},
		{"truncated MX", func(s *PoolSpec) { s.MX[0].Host = "\x09x" }, false},
		{"truncated reply host", func(s *PoolSpec) { s.ReplyHost = "\x09x" }, false},
		{"zero address", func(s *PoolSpec) { s.TrackingAddresses = []netip.Addr{{}} }, false},
		{"line break", func(s *PoolSpec) { s.Fallback.LocalPart = "\r\n" }, false},
	} {
		f := newFixture(t)
		f.cfg.lastPoolNumber++
		p := &Pool{Number: f.cfg.lastPoolNumber, ID: "old", PoolSpec: defaultPoolSpec()}
		c.edit(&p.PoolSpec)
		if _, r := p.normalize(); r == nil {
			t.Errorf("%s: normalize succeeded, want a rejection", c.desc)
		}
		if got := f.cfg.LoadPool(p); got != c.want {
			t.Errorf("%s: LoadPool = %t, want %t", c.desc, got, c.want)
		} else if got {
			if err := f.cfg.Render(f.StorageVersion()); err != nil {
				t.Errorf("%s: Render: %v", c.desc, err)
			}
		}
	}
}

// RFC 7208, section 4.6.4, lists the terms that cost a lookup.
func TestRejectionBlamesLookupsOnlyIfTermCostsOne(t *testing.T) {
	for term, want := range map[string]bool{
		"a": true, "a:mail.example": true, "mx": true, "ptr": true, "exists:x.example": true,
		"-all": false, "all": false, "v=spf1": false, "ipv4:192.0.2.1": false, "+ip4:192.0.2.1": false,
	} {
		if _, r := checkSPFMechanism("spf", term); r == nil || strings.Contains(r.Error(), "lookups") != want {
			t.Errorf("checkSPFMechanism(%q) = %v, want a rejection that blames lookups: %t", term, r, want)
		}
	}
}
