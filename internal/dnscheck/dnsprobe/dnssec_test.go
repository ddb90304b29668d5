package dnsprobe

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// Knot signs the zones. Each has several real names, so that an NSEC record between two of them
// denies a whole range.
func TestNSECDenialTTLBySigningMethod(t *testing.T) {
	const address = "127.0.0.21"
	l := newLab(t, address)
	signed := `
  - domain: %s.lab.test
    storage: %s
    file: zone
    zonefile-sync: -1
    journal-content: changes
    %s
`
	conf := fmt.Sprintf(`server:
  rundir: %[1]s
  listen: %[2]s@%[3]d
database:
  storage: %[1]s
policy:
  - id: nsec
    algorithm: ecdsap256sha256
    single-type-signing: on
  - id: nsec3
    algorithm: ecdsap256sha256
    single-type-signing: on
    nsec3: on
mod-onlinesign:
  - id: made-up
    policy: nsec
zone:
`, l.dir+"/"+address, address, l.port)
	zones := map[string]struct {
		signingConfig string
		want          time.Duration
	}{
		"nsec":     {"dnssec-signing: on\n    dnssec-policy: nsec", 10 * time.Minute},
		"nsec3":    {"dnssec-signing: on\n    dnssec-policy: nsec3", 0},
		"each":     {"module: mod-onlinesign/made-up", 0}, // minimally covering NSEC records
		"unsigned": {"", 0},
		"wild":     {"dnssec-signing: on\n    dnssec-policy: nsec", 10 * time.Minute},
	}
	var names []string
	for name, z := range zones {
		text := "@ 3600 SOA ns.lab.test. mail.lab.test. 1 3600 600 86400 600\n@ 3600 NS ns.lab.test.\nwww 300 A 192.0.2.1\n"
		if name == "wild" {
			text += "* 300 CNAME www\n*._domainkey 300 TXT \"v=DKIM1; p=\"\n"
		}
		l.writeFile(address+"/"+name, "zone", text)
		conf += fmt.Sprintf(signed, name, l.dir+"/"+address+"/"+name, z.signingConfig)
		names = append(names, name+".lab.test.")
	}
	l.startServer(address, conf, "knotd", nil, names...)
	p, err := New(Config{
		Stub: Stub{
			Parent:  mustName("lab.test"),
			Server:  mustName("ns.lab.test"),
			Address: netip.AddrPortFrom(netip.MustParseAddr(address), uint16(l.port)),
		},
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:1")},
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, z := range zones {
		apex := mustName(name + ".lab.test")
		for _, label := range []string{"send", "mailer1._domainkey", "www"} {
			got, err := p.NSECDenialTTL(t.Context(), Requester{}, apex, mustName(label+"."+name+".lab.test"))
			if err != nil || got != z.want {
				t.Errorf("NSECDenialTTL(%s in zone %s) = %s, %v, want %s, nil", label, name, got, err, z.want)
			}
		}
	}
	if got, err := p.NSECDenialTTL(t.Context(), Requester{},
		mustName("nsec.lab.test"), mustName("nsec.lab.test")); got != 0 || err != nil {
		t.Errorf("NSECDenialTTL(zone apex) = %s, %v, want 0, nil", got, err)
	}
	long := "abc." + strings.Repeat("a234567890.", 21) + "nsec.lab.test"
	if got, err := p.NSECDenialTTL(t.Context(), Requester{}, mustName("nsec.lab.test"), mustName(long)); got != 0 ||
		err != nil {
		t.Errorf("NSECDenialTTL(name too long for a sibling) = %s, %v, want 0, nil", got, err)
	}
}
