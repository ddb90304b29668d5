package platform_test

import (
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader/nameservers"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestCheckZoneParent(t *testing.T) {
	env := newTestEnv(t)
	ns1 := servertest.MustName("ns1.p-dns.test")
	env.ParentZoneCheck = nameservers.ParentCheck{
		Parent: servertest.MustName("test"), Status: "mismatch", DS: []string{"1 13 2 BB"},
		Servers: []zone.ParentServer{
			{
				Server: "a.nic.test./192.0.2.11",
				NS:     []dnsdata.Name{ns1},
				Glue:   []zone.Glue{{Name: ns1, Address: netip.MustParseAddr("192.0.2.9")}},
				DS:     []string{"1 13 2 AA"},
			},
			{Server: "b.nic.test./192.0.2.12", QueryProblem: "i/o timeout"},
		},
		Differences: []nameservers.ParentDifference{{Kind: "wrong_glue", Name: ns1, Message: "old", Remedy: "change it"}},
	}
	c := servertest.Decode[api.ParentDelegationCheck](env,
		env.MustDo(http.StatusOK, "GET", "/v1/zones/p-dns.test/delegation", ""))
	if c.Zone != "p-dns.test" || c.ParentZone != "test" || c.Status != "mismatch" {
		t.Errorf("parent check = %+v, want a mismatch between p-dns.test and test", c)
	}
	if len(c.Expected.Records) < 2 {
		t.Errorf("parent check = %+v, want at least 2 expected records", c)
	}
	if len(c.ParentServers) != 2 || c.ParentServers[1].Error == "" {
		t.Errorf("parent check = %+v, want two servers, the second with an error", c)
	}
	last := c.Expected.Records[len(c.Expected.Records)-1]
	if last.Name != "p-dns.test." || last.Type != "DS" || !slices.Equal(last.Values, []string{"1 13 2 BB"}) {
		t.Errorf("last expected record = %+v, want the DS record 1 13 2 BB", last)
	}
	if want := []api.NameServerWithGlue{
		{Name: "ns1.p-dns.test.", Addresses: []string{"192.0.2.9"}},
	}; !reflect.DeepEqual(c.ParentServers[0].NS, want) {
		t.Errorf("Servers[0].NS = %+v, want %+v", c.ParentServers[0].NS, want)
	}
	if s := c.ParentServers[0]; !s.HasDS || !slices.Equal(s.DSRecords, []string{"1 13 2 AA"}) {
		t.Errorf("Servers[0] = %+v, want the DS record 1 13 2 AA", s)
	}
	if want := []api.DelegationMismatch{
		{Kind: "wrong_glue", Name: "ns1.p-dns.test.", Message: "old", Remedy: "change it"},
	}; !reflect.DeepEqual(c.Differences, want) {
		t.Errorf("Differences = %+v, want %+v", c.Differences, want)
	}
	// The check must end before the server's write timeout closes the connection.
	if writeDeadline := time.Now().Add(listen.DefaultLimits().WriteTimeout); env.ParentCheckDeadline.IsZero() ||
		!env.ParentCheckDeadline.Before(writeDeadline) {
		t.Errorf("check deadline = %v, want one before the write deadline %v", env.ParentCheckDeadline, writeDeadline)
	}
	env.MustDo(http.StatusNotFound, "GET", "/v1/zones/other.test/delegation", "")
}

func TestExpectedGlueHasOneRRsetPerNameAndType(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns2", `{"addresses":["198.51.100.53","198.51.100.54"]}`)
	c := servertest.Decode[api.ParentDelegationCheck](env,
		env.MustDo(http.StatusOK, "GET", "/v1/zones/p-dns.test/delegation", ""))
	var got [][]string
	for _, set := range c.Expected.Records {
		if set.Name == "ns2.p-dns.test." {
			got = append(got, set.Values)
		}
	}
	if want := [][]string{{"198.51.100.53", "198.51.100.54"}}; !reflect.DeepEqual(got, want) {
		t.Errorf("glue RRsets of ns2 = %v, want %v", got, want)
	}
}
