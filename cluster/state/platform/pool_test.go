package platform

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestPools(t *testing.T) {
	w := newWorld(t)
	if w.MustApply(PutPool{ID: "default", Spec: spec()}) {
		t.Error("the same again changed something")
	}
	change := func(edit func(*PoolSpec)) PoolSpec {
		s := spec()
		edit(&s)
		return s
	}
	for _, c := range []struct {
		what  string
		spec  PoolSpec
		field string
		word  string
	}{
		{"a mechanism that costs a look-up", change(func(s *PoolSpec) { s.SPF = []string{"ip4:192.0.2.1", "include:x.test"} }), "spf[1]", "include:x.test"},
		{"a vendor that is no host", change(func(s *PoolSpec) { s.SPF, s.SPFIncludes = []string{"ip4:192.0.2.1", "include:*.x.test"}, true }), "spf[1]", "wildcard"},
		{"a vendor twice", change(func(s *PoolSpec) { s.SPF, s.SPFIncludes = []string{"include:x.test", "include:X.test."}, true }), "spf[1]", "twice"},
		{"another mechanism that costs a look-up", change(func(s *PoolSpec) { s.SPF, s.SPFIncludes = []string{"a:x.test"}, true }), "spf[0]", "a:x.test"},
		{"no address", change(func(s *PoolSpec) { s.SPF = []string{"ip4:x"} }), "spf[0]", "ip4:x"},
		{"another family", change(func(s *PoolSpec) { s.SPF = []string{"ip4:2001:db8::1"} }), "spf[0]", ""},
		{"bits behind the prefix", change(func(s *PoolSpec) { s.SPF = []string{"ip4:192.0.2.1/24"} }), "spf[0]", "192.0.2.0/24"},
		{"everyone", change(func(s *PoolSpec) { s.SPF = []string{"ip4:0.0.0.0/0"} }), "spf[0]", "everyone"},
		{"a qualifier", change(func(s *PoolSpec) { s.SPF = []string{"+ip4:192.0.2.1"} }), "spf[0]", ""},
		{"a zone", change(func(s *PoolSpec) { s.SPF = []string{"ip6:fe80::1%eth0"} }), "spf[0]", ""},
		{"the same twice", change(func(s *PoolSpec) { s.SPF = []string{"ip6:2001:db8::1", "ip6:2001:0db8::1/128"} }), "spf[1]", "twice"},
		{"?all", change(func(s *PoolSpec) { s.SPFAll = "?all" }), "spf_all", "~all"},
		{"no all", change(func(s *PoolSpec) { s.SPFAll = "" }), "spf_all", ""},
		{"an MX that is no host", change(func(s *PoolSpec) { s.MX = append(s.MX, zone.MX{Host: name("*.test")}) }), "mx[1].host", "wildcard"},
		{"an MX twice", change(func(s *PoolSpec) { s.MX = append(s.MX, s.MX[0]) }), "mx[1].host", "twice"},
		{"click twice", change(func(s *PoolSpec) { s.TrackingCNAME = name("edge.example") }), "click.cname", "beside"},
		{"click at no address", change(func(s *PoolSpec) { s.TrackingAddresses = []netip.Addr{{}} }), "click.a[0]", ""},
		{"a DMARC text too long", change(func(s *PoolSpec) { s.DMARC = "v=DMARC1; p=none; x=" + strings.Repeat("y", 1000) }), "dmarc", "450"},
		{"a period too short", change(func(s *PoolSpec) { s.Policy.Period = 1 }), "dkim.period", ""},
		{"no algorithm", change(func(s *PoolSpec) { s.Policy.Algorithms = nil }), "dkim.algorithms", ""},
		{"too many mechanisms", change(func(s *PoolSpec) { s.SPF = make([]string, MaxSPFMechanisms+1) }), "spf", fmt.Sprint(MaxSPFMechanisms)},
		{"more parts than receivers follow", change(func(s *PoolSpec) {
			s.SPF = nil
			for i := range MaxSPFMechanisms {
				s.SPF = append(s.SPF, fmt.Sprintf("ip6:2001:db8:%x:ffff:ffff:ffff:ffff:ffff", 0x1000+i))
			}
		}), "spf", "merge"},
	} {
		t.Run(c.what, func(t *testing.T) {
			w.T = t
			w.MustReject(PutPool{ID: "default", Spec: c.spec}, apply.KindInvalid, c.field, c.word)
			w.MustReject(PutPool{ID: "new", Spec: c.spec}, apply.KindInvalid, c.field, c.word)
		})
	}
	w.T = t
	for _, id := range []string{"", "-x", "x-", "X", "a.b", strings.Repeat("x", 64)} {
		w.MustReject(PutPool{ID: id, Spec: spec()}, apply.KindInvalid, "pool")
	}
	w.MustReject(RemovePool{ID: "none"}, apply.KindNotFound, "pool", "none")
	emptyWorld(t).MustReject(PutPool{ID: "default", Spec: spec()}, apply.KindConflict, "pool", "platform zone")

	w.z.AdjustPoolUsage("default", 1, 1)
	fast := spec()
	fast.Policy.Period = fast.Policy.MaxRetireInterval
	w.MustReject(PutPool{ID: "default", Spec: fast}, apply.KindInvalid, "dkim.period", "slots")
	w.MustReject(RemovePool{ID: "default"}, apply.KindConflict, "pool", "1 domains")
	w.MustApply(PutPool{ID: "other", Spec: fast})
	w.check()
}

func TestAPoolSaysThatItIncludesAVendor(t *testing.T) {
	w := newWorld(t)
	s := spec()
	s.SPF, s.SPFIncludes = []string{"include:Amazonses.com.", "ip4:192.0.2.1"}, true
	with := PutPool{ID: "ses", Spec: s}
	s.SPF = s.SPF[1:]
	w.MustApply(with)
	p, _ := w.z.Pool("ses")
	if !slices.Equal(p.SPF, []string{"include:amazonses.com", "ip4:192.0.2.1"}) {
		t.Errorf("the pool has %q", p.SPF)
	}
	w.MustApply(PutPool{ID: "ses", Spec: s})
	if p, _ = w.z.Pool("ses"); p.SPFIncludes {
		t.Error("a pool without a vendor's record says that it has one")
	}
}

// dedicated is a pool for some tenants.
func dedicated(tenants ...string) PutPool {
	s := spec()
	s.Tenants = tenants
	return PutPool{ID: "dedicated", Spec: s}
}

func TestPoolNamesCAsForItsLinkHosts(t *testing.T) {
	w := newWorld(t)
	s := spec()
	for says, cas := range map[string][]string{"twice": {"a.example", "a.example"}, "at most 8": make([]string, 9), "1 to 255": {strings.Repeat("a", 256)}, "printable": {"a\x00"}} {
		s.CAA = cas
		w.MustReject(PutPool{ID: "default", Spec: s}, apply.KindInvalid, "caa", says)
	}
	s.CAA, s.TrackingAddresses, s.TrackingCNAME = []string{"ca.example"}, nil, name("edge.example")
	w.MustReject(PutPool{ID: "default", Spec: s}, apply.KindInvalid, "caa", "edge.example", "leave caa empty")
}

func TestAPoolIsLimitedToTenantsThatThereAre(t *testing.T) {
	w := newWorld(t)
	w.MustReject(dedicated("acme", "nobody"), apply.KindInvalid, "tenants[1]", `"nobody"`, "add it first")
	w.MustReject(dedicated("acme", "acme"), apply.KindInvalid, "tenants", "twice")
	w.MustReject(dedicated(slices.Repeat([]string{"acme"}, maxPoolTenants+1)...), apply.KindInvalid, "tenants", "at most 50000")
	w.MustApply(dedicated("zeta", "acme"))
	if pool, _ := w.z.Pool("dedicated"); !slices.Equal(pool.Tenants, []string{"acme", "zeta"}) || pool.Serial != 1 {
		t.Errorf("%+v", pool)
	}
	if w.MustApply(dedicated("acme", "zeta")) {
		t.Error("the same tenants in another order changed something")
	}
}

// A platform adds each customer who signs up, and the last one must not open the pool to all.
func TestAPoolsTenantsChangeOneByOne(t *testing.T) {
	w := newWorld(t)
	admit := func(tenant string, out bool) SetPoolTenant {
		return SetPoolTenant{Pool: "default", Tenant: tenant, Remove: out}
	}
	w.MustReject(admit("acme", false), apply.KindConflict, "pool", "all tenants can use pool", "authd pool set")
	w.MustApply(PutPool{ID: "default", Spec: dedicated("acme").Spec})
	w.MustApply(admit("zeta", false))
	if p, _ := w.z.Pool("default"); !slices.Equal(p.Tenants, []string{"acme", "zeta"}) {
		t.Errorf("%q", p.Tenants)
	}
	if w.MustApply(admit("zeta", false)) {
		t.Error("the same again is a change")
	}
	w.MustApply(admit("acme", true))
	if p, _ := w.z.Pool("default"); p.AllowsTenant("acme") || !p.AllowsTenant("zeta") {
		t.Errorf("%q", p.Tenants)
	}
	w.MustReject(admit("zeta", true), apply.KindConflict, "tenant", "only tenant")
	w.MustReject(admit("nobody", false), apply.KindNotFound, "tenant")
	w.MustReject(SetPoolTenant{Pool: "none", Tenant: "acme"}, apply.KindNotFound, "pool")
	w.check()
}
